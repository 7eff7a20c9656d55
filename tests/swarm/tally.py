"""Adds up the checks of runs: how many were exempt, and how many needless misses there were."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from math import sqrt

from tests.swarm.history import Check

MOST_MISSES = 0.02  # of the keys that a rule has rated
MOST_EXEMPT = 0.1  # of the checks on each subject

SUBJECTS = {
    "values": (
        "the later write wins",
        "a value in use stays",
        "nodes converge",
        "an entry expires",
        "a read returns only what was written",
        "a process reads no older value than before",
    ),
    "sessions": ("a user stays logged in", "the next request sees a save", "a log-out is final"),
    "locks": (
        "a lock has one holder",
        "a holder keeps its lock",
        "a free lock is granted",
        "fencing tokens rise",
        "a lock expires",
    ),
}


@dataclass
class Tally:
    """Each field counts by rule. A lost key counts once, however often it was read."""

    possible: Counter[str] = field(default_factory=Counter)  # without faults, and with room for all values
    exempt: Counter[str] = field(default_factory=Counter)
    rated_keys: Counter[str] = field(default_factory=Counter)
    missed_keys: Counter[str] = field(default_factory=Counter)

    @classmethod
    def of(cls, made: list[Check], possible: Iterable[Check]) -> Tally:
        made_counts = Counter(check.rule for check in made)
        counts = Counter(check.rule for check in possible) | made_counts
        rated = [check for check in made if check.is_rated]
        return cls(counts, counts - made_counts, _keys(rated), _keys(check for check in rated if not check.holds))

    def add(self, other: Tally) -> None:
        self.possible += other.possible
        self.exempt += other.exempt
        self.rated_keys += other.rated_keys
        self.missed_keys += other.missed_keys

    def excess_of_misses(self) -> str:
        """The rule whose misses exceed `MOST_MISSES` by more than chance explains, with its figures; or ""."""
        for rule, missed in self.missed_keys.items():
            expected = MOST_MISSES * self.rated_keys[rule]
            if missed > expected + 2 * sqrt(expected) + 3:
                return f"{rule}\n  {missed} of {self.rated_keys[rule]} keys have missed needlessly"
        return ""

    def exempt_share(self, rules: Iterable[str]) -> float:
        return sum(self.exempt[rule] for rule in rules) / max(1, sum(self.possible[rule] for rule in rules))

    def __str__(self) -> str:
        rows = {rule: [rule] for rule, _ in self.possible.most_common()}
        rows |= {f"on {subject}": rules for subject, rules in SUBJECTS.items()}
        rows["in all"] = list(self.possible)
        lines = [" checks   exempt"]
        for title, rules in rows.items():
            lines.append(f"{sum(self.possible[rule] for rule in rules):7} {self.exempt_share(rules):8.1%}  {title}")
        for rule, keys in self.rated_keys.items():
            missed = self.missed_keys[rule]
            lines.append(f"needless misses: {missed} of {keys} keys ({missed / keys:.1%}) in '{rule}'")
        return "\n".join(lines)


def _keys(checks: Iterable[Check]) -> Counter[str]:
    distinct = dict.fromkeys((check.rule, check.evidence[-1].key) for check in checks)
    return Counter(rule for rule, _ in distinct)
