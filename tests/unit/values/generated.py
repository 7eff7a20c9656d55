"""Modules with random classes, as source code, and the changes that a later release makes to them."""

import random
from dataclasses import dataclass, replace

FAMILIES = ("dataclass", "attrs", "model", "pydantic dataclass", "named tuple")

_HEAD = """\
import dataclasses, datetime, decimal, enum, functools, typing
import attrs, pydantic
T = typing.TypeVar("T")
"""
_ENUMS = [
    *(f"class Kind({base}):\n A = 1\n B = 2" for base in ("enum.Enum", "enum.IntEnum", "enum.Flag", "enum.IntFlag")),
    "class Kind(enum.StrEnum):\n A = 'a'\n B = 'b'\n ALIAS = 'a'",
    *(
        f"class Kind({base}, enum.Enum):\n A = {base}(1)\n B = {base}(2)\n"
        f" def __new__(cls, value):\n  member = {base}.__new__(cls)\n  member._value_ = value\n  return member"
        for base in ("str", "int")
    ),
]
_VALUES = [  # a default, and another value
    ("False", "True"),
    ("0", "2**62"),
    ("None", "{'a': [1.5, (2, 'é')]}"),
    ("()", "decimal.Decimal('1.50')"),
    ("''", "datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC)"),
    ("1.0", "datetime.timedelta(7)"),
    ("Kind.B", "Kind.A"),
]
_DATACLASS = {
    "required": "{name}: typing.Any",
    "default": "{name}: typing.Any = {default}",
    "factory": "{name}: typing.Any = dataclasses.field(default_factory=list)",
    "internal": "{name}: typing.Any = dataclasses.field(init=False, default={default})",
    "computed": "{name}: typing.Any = dataclasses.field(init=False)",
    "overwritten": "{name}: typing.Any = dataclasses.field(init=False, default={default})",
}
_ARGUMENTS = ("required", "default", "factory")
_DECLARATIONS = {
    "dataclass": _DATACLASS,
    "attrs": {
        role: line.replace("dataclasses", "attrs").replace("default_f", "f") for role, line in _DATACLASS.items()
    },
    "model": _DATACLASS
    | {
        "factory": "{name}: typing.Any = pydantic.Field(default_factory=list)",
        "internal": "{name}: typing.Any = {default}",
        "computed": "{name}: typing.Any = pydantic.PrivateAttr()",
        "overwritten": "{name}: typing.Any = pydantic.PrivateAttr({default})",
    },
    "pydantic dataclass": {role: _DATACLASS[role] for role in _ARGUMENTS},
    "named tuple": {role: _DATACLASS[role] for role in ("required", "default")},
}
_HOOKS = {"dataclass": "__post_init__(self)", "attrs": "__attrs_post_init__(self)", "model": "model_post_init(self, _)"}


@dataclass(frozen=True)
class Field:
    name: str
    role: str
    default: str
    value: str
    is_given: bool

    @property
    def keeps_default(self) -> bool:
        return self.role in ("default", "factory", "internal")


def random_field(rng: random.Random, family: str, name: str, *, is_new: bool = False) -> Field:
    role = rng.choice(list(_DECLARATIONS[family]))
    is_given = role == "required" or (role in _ARGUMENTS and not is_new and rng.random() < 0.6)
    return Field(name if role in _ARGUMENTS else f"_{name}", role, *rng.choice(_VALUES), is_given)


@dataclass(frozen=True)
class Module:
    """A module with the enum `Kind`, the class `Item`, and `make()`, which returns an item."""

    family: str
    fields: tuple[Field, ...]
    enum: str
    has_slots: bool
    is_frozen: bool
    is_generic: bool
    allows_extra: bool

    @classmethod
    def random(cls, rng: random.Random, family: str) -> Module:
        fields = tuple(random_field(rng, family, f"f{number}") for number in range(rng.randint(1, 5)))
        return cls(family, fields, rng.choice(_ENUMS), *(rng.random() < 0.5 for _ in range(4)))

    def adding(self, field: Field) -> Module:
        return replace(self, fields=(field, *self.fields))

    def removing(self, field: Field) -> Module:
        return replace(self, fields=tuple(each for each in self.fields if each is not field))

    def source(self) -> str:
        options, generic = f"slots={self.has_slots}, frozen={self.is_frozen}", "typing.Generic[T]," * self.is_generic
        extra = "allow" if self.allows_extra else "ignore"
        head = {
            "dataclass": f"@dataclasses.dataclass({options})\nclass Item({generic}):",
            "attrs": f"@attrs.define({options})\nclass Item({generic}):",
            "model": f"class Item(pydantic.BaseModel, {generic} extra={extra!r}, frozen={self.is_frozen}):",
            "pydantic dataclass": f"@pydantic.dataclasses.dataclass({options})\nclass Item({generic}):",
            "named tuple": f"class Item(typing.NamedTuple, {generic}):",
        }[self.family]
        fields = sorted(self.fields, key=lambda field: field.role != "required")
        body = ["kind: typing.Any", *(_DECLARATIONS[self.family][field.role].format(**vars(field)) for field in fields)]
        if computed := [field for field in fields if field.role in ("computed", "overwritten")]:
            is_guarded = self.is_frozen and self.family != "model"
            assign = " object.__setattr__(self, {name!r}, {value})" if is_guarded else " self.{name} = {value}"
            body += [f"def {_HOOKS[self.family]}: self.compute()", "def compute(self):"]
            body += [assign.format(**vars(field)) for field in computed]
        can_cache = self.family == "attrs" or (self.family == "dataclass" and not self.has_slots)
        body += ["@functools.cached_property" if can_cache else "@property", "def derived(self): return self.kind.name"]
        given = [f"{field.name}={field.value}" for field in fields if field.is_given]
        given += ["more=1"] * (self.family == "model" and self.allows_extra)
        kind = "Item[int]" if self.is_generic else "Item"
        make = f"def make(kind: Kind = Kind.A) -> {kind}: return {kind}(kind=kind, {', '.join(given)})"
        return "\n".join([_HEAD, self.enum, head, *(f" {line}" for line in body), make])
