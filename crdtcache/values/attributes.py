"""The state of an object as its attributes by name. Dataclasses, attrs classes and models are stored that way."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from crdtcache.values.missing_fields import Field, MissingFields

ATTRIBUTES, MODEL, NAMED_TUPLE, ENUMERATION = range(4)

# attrs caches an object's hash here. It is not stored, because the hash of a string differs between processes.
_CACHED_HASH: Final = "_attrs_cached_hash"
_ALIAS: Final = "__orig_class__"  # `Box[int](1)` leaves `Box[int]` there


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
    #: The extension leaves an object that lacks one of these attributes to the Python codec. For a pydantic model, they
    #: are its private attributes.
    computed: tuple[str, ...] = ()
    #: Whether a model has a dict for extra fields.
    has_extra: bool = False


class Codec(NamedTuple):
    """How the objects of one class are stored."""

    #: Returns the state of an object.
    take_apart: Callable[[Any], Any]
    #: Returns the object of a state.
    rebuild: Callable[[Any], Any]
    #: The description for the C fast path. None if the class overrides something that the two functions call.
    layout: Layout | None
    #: Whether a process without the class may use the state: as a similar tuple, or as text or a number.
    is_plain: bool = False


def derived_attributes(kind: type) -> tuple[str, ...]:
    """The attributes that are not stored. An object computes them again, or does without them."""
    cached = [
        name for name in dir(kind) if isinstance(inspect.getattr_static(kind, name, None), functools.cached_property)
    ]
    return (*cached, _CACHED_HASH, *([_ALIAS] if hasattr(kind, "__class_getitem__") else []))


def attributes_codec(kind: Any, fields: Mapping[str, Field]) -> Codec:
    """The codec for the `__dict__` and the slots of an object."""
    has_dict = kind.__dictoffset__ != 0
    slots = [name for name in dir(kind) if inspect.ismemberdescriptor(inspect.getattr_static(kind, name, None))]
    derived, missing = derived_attributes(kind), MissingFields(kind, fields)
    blank = (_CACHED_HASH,) if _CACHED_HASH in (*slots, *_names_in_hash(kind)) else ()

    def take_apart(obj: Any) -> dict[str, object]:
        state: dict[str, object] = obj.__dict__.copy() if has_dict else {}
        for name in slots:
            try:  # not `getattr`: for an empty slot, attrs would run the `cached_property` of that name
                state[name] = object.__getattribute__(obj, name)
            except AttributeError:
                continue
        for name in derived:
            state.pop(name, None)
        return missing.note_unset(state)

    def rebuild(state: dict[str, object]) -> object:
        state = missing.complete(state)
        for name in blank:
            state.setdefault(name, None)
        obj = object.__new__(kind)
        for name in slots:
            if name in state:
                object.__setattr__(obj, name, state.pop(name))
        if has_dict:
            obj.__dict__.update(state)
        return obj

    descriptors = tuple(inspect.getattr_static(kind, name) for name in slots)
    layout = Layout(ATTRIBUTES, kind, missing.expected, descriptors, derived, blank, computed=missing.computed)
    dicts = [vars(base)["__dict__"] for base in kind.__mro__ if "__dict__" in vars(base)]
    is_usual = (
        kind.__getattribute__ is object.__getattribute__
        and all(map(inspect.isgetsetdescriptor, dicts))
        and slots == [getattr(slot, "__name__", None) for slot in layout.slots]
    )
    return Codec(take_apart, rebuild, layout if is_usual else None)


def _names_in_hash(kind: type) -> list[str]:
    """The attributes that `hash` of an object reads."""
    return [
        name for base in kind.__mro__ if inspect.isfunction(base.__hash__) for name in base.__hash__.__code__.co_names
    ]
