"""Turns Python values into bytes and back, so that other processes and disks can have them.

- The format: `format` encodes and decodes, and `native_format` does so in C, after its `self_checks`. `size_precheck`
  refuses a huge value early, and `depth` a deep one. `second_attempt` tells a failure from an interruption by a signal.
- Built-in types: `value_types` has scalars such as Decimal and datetime, and `subclasses` the types that extend one.
  `sentinels` names the objects of `sentinel`, and `frozen_dicts` keeps a `frozendict` from becoming a dict.
- The user's classes: `registry` knows them by their `class_names` and finds more in `type_hints`, which reads
  `annotations`. `records` takes their objects apart, with `attributes`, `pydantic_models` and `object_graphs`.
  `missing_fields` handles a changed class.
- `libraries` has the types of other packages.
- Other formats: `pickled` has signed pickles, and `custom_codec` a codec of the user's own.
- `tag_envelope` stores a value with the versions of its tags.
"""
