"""Random arguments. An example has few keys and tags, so that its calls meet."""

import inspect
from collections.abc import Callable
from functools import cache
from random import Random

from tests.model.clock import HOUR

IDS = ["a", "b", "long" * 300, 7]
SPANS = [int(hours * HOUR) for hours in (1.5, 0.5, 2.5, 30.5)]

_CHOICES = {
    "ttl": [*SPANS, None],
    "timeout": [*SPANS, None, 0],
    "seconds": SPANS,
    "milliseconds": [1_000 * span for span in SPANS],
    "negative_ttl": [HOUR // 2],
    "stale_ttl": [2 * HOUR],
    "stale_on": [ConnectionError],
    "refresh_ahead": [0.5],
    "soft_timeout": [0],
    "background": [False, True],
    "source_lag": [HOUR // 4],
    "cache_if": [lambda value: not isinstance(value, int)],
    "default": ["default"],
    "delta": [1, 5, -2],
    "confirm": ["region"],
    "pattern": ["item*", "*:a"],
    # words of Redis commands
    "word": ["word"],
    "start": [0, 2],
    "end": [3],
    "set_condition": ["NX", "XX"],
    "with_get": ["GET"],
    "replace": ["REPLACE"],
    "whole_scan": [(0, "COUNT", 100_000)],
}
_ONE_IN = {
    "tags": 2,
    "ttl": 2,
    "timeout": 2,
    "stale_ttl": 2,
    "keep_stale": 2,
    "confirm": 2,
    "if_present": 4,
    "expires_at": 10,
    "pin": 8,
    "refresh_ahead": 4,
    "stale_on": 4,
    "soft_timeout": 8,
    "background": 2,
}  # other options: one in 5


@cache
def parameters(function: Callable) -> dict[str, inspect.Parameter]:
    return {name: each for name, each in inspect.signature(function).parameters.items() if name != "self"}


class Arguments:
    """The arguments of one step. A parameter gets one of its `_CHOICES`, or the result of the method with its name.

    `serial` is part of each value, so that an older value never passes for the right one.
    """

    def __init__(self, random: Random, keys: list, tags: list[str], now: float, serial: int) -> None:
        self.random, self._keys, self._tags, self._now, self._serial = random, keys, tags, int(now), serial

    def for_call(self, function: Callable) -> tuple[list, dict]:
        """All required arguments of `function`, and some of its options."""
        args, options = [], {}
        for name, parameter in parameters(function).items():
            if parameter.default is parameter.empty:
                args.append(self.named(name))
            elif self.one_in(_ONE_IN.get(name, 5)):
                options[name] = not parameter.default if isinstance(parameter.default, bool) else self.named(name)
        return args, options

    def named(self, name: str):
        return self.random.choice(_CHOICES[name]) if name in _CHOICES else getattr(self, name)()

    def one_in(self, times: int) -> bool:
        return self.random.choice(range(times)) == times - 1

    def key(self):
        return self.random.choice([self._keys[0]] * 2 + self._keys)

    def other_key(self):
        return self.random.choice(self._keys)

    def keys(self) -> list:
        return self.random.choice([self._keys[:1], self._keys])

    def tags(self) -> list[str]:
        return self.random.choice([self._tags[:1], self._tags, self._tags[1:]])

    def text(self) -> str:
        """A value of 40 kB travels in chunks. One of 70 kB is also too large for the own cache of a follower."""
        return f"v{self._serial}".ljust(self.random.choice([0, 0, 40_000, 70_000]), ".")

    def value(self):
        return self.random.choice([self.text()] * 4 + [100 * self._serial] * 2 + [{"n": self._serial}, None, 1])

    def items(self) -> dict:
        return {key: self.value() for key in self.keys()}

    def texts(self) -> dict:
        return {key: self.text() for key in self.keys()}

    def factory(self) -> Callable:
        return _Factory(self.value())

    def expires_at(self) -> int:
        return self._now + self.named("seconds")

    def expires_at_ms(self) -> int:
        return 1_000 * self.expires_at()

    def lifetime(self) -> tuple:
        units = {"EX": "seconds", "PX": "milliseconds", "EXAT": "expires_at", "PXAT": "expires_at_ms"}
        unit = self.random.choice(list(units))
        return unit, self.named(units[unit])

    def lifetime_or_keep(self) -> tuple:
        return ("KEEPTTL",) if self.one_in(3) else self.lifetime()


class _Factory:
    def __init__(self, value) -> None:
        self._value = value

    def __call__(self):
        return self._value

    def __repr__(self) -> str:
        return f"lambda: {self._value!r}"
