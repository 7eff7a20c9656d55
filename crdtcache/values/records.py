"""Objects of registered classes: taken apart into names and values, and built again without a call of `__init__`.

Dataclasses, attrs classes, pydantic models, named tuples and enums are taken apart here. An object comes back with
the state that it had: no default, `__post_init__` or validator changes it on the way.

Releases may differ in their fields. A field that the stored object lacks gets its default; without one the object
cannot be read, and the lookup is a miss. A field that this release lacks is kept, and is written again.

Decision: state instead of constructor arguments. A constructor may do anything: a `__post_init__` that appends to a
list would append once more at each lookup.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import inspect
from collections import namedtuple
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from crdtcache.errors import ConfigError
from crdtcache.values.subclasses import scalar_of

Default: TypeAlias = "Callable[[], object] | None"

_CACHED_HASH = "_attrs_cached_hash"  # of attrs classes; the hash of a text differs from process to process
_MODEL_SLOTS: Final = ("__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")
_ATTRIBUTES, _MODEL, _NAMED_TUPLE, _ENUMERATION = range(4)


class Layout(NamedTuple):
    """What the extension needs to do the work of a `Codec` by itself (`crdtcache/native/objects.c`)."""

    #: Which of the four kinds of classes this is.
    shape: int
    #: The class.
    kind: type
    #: The names that a state must have. If one is missing, the codec supplies its default.
    fields: tuple[str, ...] = ()
    #: The descriptors of the slots.
    slots: tuple[object, ...] = ()
    #: The attributes that are not stored.
    derived: tuple[str, ...] = ()
    #: The attributes that begin as None.
    blank: tuple[str, ...] = ()
    #: The members of an enum, by their states.
    members: Mapping[object, object] | None = None
    #: The states of the members of an enum, by their `id`.
    states: Mapping[int, object] | None = None


class Codec(NamedTuple):
    """How the objects of one class are stored."""

    #: Returns the state of an object.
    take_apart: Callable[[Any], Any]
    #: Returns the object of a state.
    rebuild: Callable[[Any], Any]
    #: None if the class overrides something that the two functions call.
    layout: Layout | None


def is_record(kind: type) -> bool:
    """Whether `codec_of` knows how to take objects of `kind` apart."""
    return (
        issubclass(kind, enum.Enum)
        or dataclasses.is_dataclass(kind)
        or named_fields(kind) is not None
        or hasattr(kind, "__attrs_attrs__")
        or hasattr(kind, "__pydantic_fields__")
    )


def codec_of(kind: type[Any]) -> Codec:
    """How objects of `kind` are written and read. Raises `ConfigError`, the caller's fault, if that is not known."""
    if issubclass(kind, enum.Enum):
        return _enum_codec(kind)
    if named_fields(kind) is not None:
        return _named_tuple_codec(kind)
    if not is_record(kind):
        raise ConfigError(
            f"register({kind.__name__}): no dataclass, attrs class, pydantic model, named tuple or enum; "
            f"give encode= and decode="
        )
    try:
        object.__new__(kind)
    except TypeError as error:
        raise ConfigError(f"register({kind.__name__}): {error}; give encode= and decode=") from error
    if dataclasses.is_dataclass(kind):
        return _state_codec(kind, _dataclass_defaults(kind))
    return _attrs_codec(kind) if hasattr(kind, "__attrs_attrs__") else _pydantic_codec(kind)


# -- the kinds of classes --------------------------------------------------------------------------------------------


def _enum_codec(kind: Any) -> Codec:
    take_apart, rebuild = _enum_functions(kind)
    pairs = [(state, member) for member in kind if type(state := take_apart(member)) in (str, int)]
    members, states = dict(pairs), {id(member): state for state, member in pairs}
    return Codec(take_apart, rebuild, Layout(_ENUMERATION, kind, members=members, states=states))


def _enum_functions(kind: Any) -> tuple[Callable[[Any], object], Callable[[Any], object]]:
    scalar = scalar_of(kind)
    if scalar is not None:  # stored as text or a number, which a process without the class reads, too
        members = {scalar(member): member for member in kind}

        def member_of(plain: object) -> object:
            try:
                return members[plain] if plain in members else kind(plain)
            except ValueError:  # a later release has this member
                return plain

        return scalar, member_of
    if issubclass(kind, enum.Flag):
        return lambda member: member.value, lambda value: kind(value)  # noqa: PLW0108 - a layout belongs to a function
    return lambda member: member.name, lambda name: kind[name]


def named_fields(kind: type) -> tuple[str, ...] | None:
    """The names of the fields if `kind` is a class of named tuples, else None."""
    fields = getattr(kind, "_fields", None) if issubclass(kind, tuple) else None
    return fields if isinstance(fields, tuple) else None


def _named_tuple_codec(kind: Any) -> Codec:
    def rebuild(written: dict[str, object]) -> object:
        return kind._make(written[name] if name in written else kind._field_defaults[name] for name in kind._fields)

    is_usual = kind.__iter__ is tuple.__iter__ and _code_of_make(kind) is _code_of_make(Layout)
    layout = Layout(_NAMED_TUPLE, kind, kind._fields) if is_usual else None
    return Codec(lambda obj: dict(zip(kind._fields, obj, strict=True)), rebuild, layout)


def _code_of_make(kind: type) -> object:
    return getattr(getattr(kind, "_make", None), "__code__", None)


def similar_tuple(name: str, fields: dict[str, object]) -> object:
    """A named tuple of a class that is not known here: equal, and with the same attributes."""
    return _similar_class(name, tuple(fields))(*fields.values())


@functools.lru_cache(maxsize=256)
def _similar_class(name: str, fields: tuple[str, ...]) -> Any:
    module, _, name = name.rpartition(".")
    # Raises ValueError if `name` is no plain name. `rename`: a class that was made so has fields such as _1.
    return namedtuple(name, fields, rename=True, module=module)


def _dataclass_defaults(kind: Any) -> dict[str, Default]:
    defaults: dict[str, Default] = {}
    for field in dataclasses.fields(kind):
        if field.default_factory is not dataclasses.MISSING:
            defaults[field.name] = field.default_factory
        elif field.default is not dataclasses.MISSING:
            defaults[field.name] = functools.partial(_constant, field.default)
        else:
            defaults[field.name] = functools.partial(_missing, field.name) if field.init else None
    # A dataclass of pydantic has descriptions in place of defaults. An `InitVar` has one, too, and is no field.
    return defaults | {name: make for name, make in _pydantic_defaults(kind).items() if name in defaults}


def _attrs_codec(kind: Any) -> Codec:
    defaults: dict[str, Default] = {_CACHED_HASH: functools.partial(_constant, None)}
    for field in kind.__attrs_attrs__:
        factory = getattr(field.default, "factory", None)
        if factory is not None and not field.default.takes_self:
            defaults[field.name] = factory
        elif factory is not None or repr(field.default) == "NOTHING":
            defaults[field.name] = functools.partial(_missing, field.name) if field.init else None
        else:
            defaults[field.name] = functools.partial(_constant, field.default)
    return _state_codec(kind, defaults)


def _constant(value: object) -> object:
    return value


def _missing(name: str) -> object:
    raise LookupError(f"the stored object has no field {name!r}, which has no default")


def _pydantic_defaults(kind: Any) -> dict[str, Default]:
    return {
        name: functools.partial(_missing, name)
        if field.is_required()
        else functools.partial(field.get_default, call_default_factory=True)
        for name, field in getattr(kind, "__pydantic_fields__", {}).items()
    }


def _pydantic_codec(kind: Any) -> Codec:
    """A model, with its private attributes, and with the set of its fields that were given."""
    take_fields, rebuild_fields, layout = _state_codec(kind, _pydantic_defaults(kind))
    # A `RootModel` has None in the place of two slots. Setting one would add an item to the model's `__dict__`.
    in_class = [name for name in _MODEL_SLOTS if inspect.getattr_static(kind, name, False) is None]

    def take_apart(model: Any) -> object:
        fields = take_fields(model)
        for slot in _MODEL_SLOTS:
            fields.pop(slot, None)
        given = None if model.__pydantic_fields_set__ == fields.keys() else model.__pydantic_fields_set__
        extra = getattr(model, "__pydantic_extra__", None)
        private = getattr(model, "__pydantic_private__", None)
        return fields if given is extra is private is None else (fields, given, extra, private)

    def rebuild(written: Any) -> object:
        fields, given, extra, private = written if written.__class__ is tuple else (written, None, None, None)
        given = set(fields) if given is None else given
        model = rebuild_fields(fields)
        object.__setattr__(model, "__pydantic_fields_set__", given)
        for name, value in (("__pydantic_extra__", extra), ("__pydantic_private__", private)):
            if value is not None or name not in in_class:
                object.__setattr__(model, name, value)
        return model

    slots = tuple(inspect.getattr_static(kind, name, None) for name in _MODEL_SLOTS)
    is_usual = layout is not None and set(layout.slots) == set(slots)  # a `RootModel` has only the first
    return Codec(take_apart, rebuild, layout._replace(shape=_MODEL, slots=slots) if layout and is_usual else None)


def _state_codec(kind: Any, defaults: dict[str, Default]) -> Codec:
    """The attributes of an object by name. `defaults`: functions that make the value of a field that was not stored."""
    has_dict = kind.__dictoffset__ != 0
    slots = [name for name in dir(kind) if inspect.ismemberdescriptor(inspect.getattr_static(kind, name, None))]
    derived = [name for name in dir(kind) if isinstance(inspect.getattr_static(kind, name), functools.cached_property)]
    derived.append(_CACHED_HASH)

    def take_apart(obj: Any) -> dict[str, object]:
        state: dict[str, object] = obj.__dict__.copy() if has_dict else {}
        for name in slots:
            if hasattr(obj, name):
                state[name] = getattr(obj, name)
        for name in derived:
            state.pop(name, None)
        return state

    def rebuild(state: dict[str, object]) -> object:
        for name, default in defaults.items():
            if name not in state and default is not None:
                state[name] = default()
        obj = object.__new__(kind)
        for name in slots:
            if name in state:
                object.__setattr__(obj, name, state.pop(name))
        if has_dict:
            obj.__dict__.update(state)
        return obj

    layout = Layout(
        _ATTRIBUTES,
        kind,
        fields=tuple(name for name, default in defaults.items() if default is not None and name != _CACHED_HASH),
        slots=tuple(inspect.getattr_static(kind, name) for name in slots),
        derived=tuple(derived),
        blank=(_CACHED_HASH,) if _CACHED_HASH in defaults else (),
    )
    dicts = [vars(base)["__dict__"] for base in kind.__mro__ if "__dict__" in vars(base)]
    is_usual = (
        kind.__getattribute__ is object.__getattribute__
        and all(map(inspect.isgetsetdescriptor, dicts))
        and slots == [getattr(slot, "__name__", None) for slot in layout.slots]
    )
    return Codec(take_apart, rebuild, layout if is_usual else None)
