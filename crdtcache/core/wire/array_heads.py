"""Keeps a small forged message from taking much memory, by checking the array lengths in MessagePack before decoding.

The decoder reserves 8 bytes for each announced item, at up to 1,024 levels at once, before it sees that nothing
follows: 5 kB of nested heads took 65 MB. Skipping the data reserves nothing, and costs a sixth of decoding.
"""

from typing import Final

import msgpack

_SHORT: Final = 256  # data up to this size is not checked, since it can reserve only about 200 kB
_COUNTED: Final = 4_096
# If the arrays in the data could make the decoder reserve more items than this, `walk` first checks that the items are
# really there.
_MOST_RESERVED: Final = 16_384


def check_heads(data: bytes) -> None:
    """Raise ValueError if decoding `data` would reserve much memory for items that are not there.

    The head of a long array begins with 0xDC or 0xDD, and reserves at most one item for each byte of `data`. So data
    with few such bytes cannot reserve much, and skips the full check by `walk`.
    """
    size = len(data)
    if size <= _SHORT or not (0xDC in data or 0xDD in data):
        return
    if size > _COUNTED or size * (data.count(0xDC) + data.count(0xDD)) > _MOST_RESERVED:
        walk(data)


def walk(data: bytes) -> None:
    """Raise ValueError unless `data` begins with a whole object; `msgpack.StackError` if that nests too deep."""
    walker = msgpack.Unpacker(max_buffer_size=len(data))
    walker.feed(data)
    try:
        walker.skip()
    except msgpack.OutOfData:
        raise ValueError("the data announces more items than it has") from None
