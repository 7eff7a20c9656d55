"""Arrays of numpy come back with their dtype, shape and bytes."""

import msgpack
import numpy as np
import pytest
from hypothesis import given
from hypothesis.extra import numpy as strategies

from crdtcache.core.entry import Packed
from crdtcache.errors import EncodeError
from crdtcache.node import Node
from crdtcache.values.format import decode, encode


def again(value):
    return decode(encode(value))


@pytest.mark.thorough
@given(strategies.arrays(strategies.nested_dtypes(max_leaves=3), strategies.array_shapes(min_dims=0, min_side=0)))
def test_an_array_keeps_dtype_shape_and_items(array):
    for each in (array, array.T, array[::2] if array.ndim else array):
        found = again(each)
        assert (found.dtype, found.shape, found.tobytes()) == (each.dtype, each.shape, each.tobytes())
        assert found.flags.writeable


@pytest.mark.parametrize(
    "array",
    [
        np.array([[1, "a"], [None, (1, 2)]], dtype=object),
        np.fromiter([[1], [2]], object),
        np.array(["a", None], np.dtypes.StringDType(na_object=None)),
        np.array([(1, {"a": 2})], [("id", "i4"), ("data", "O")]),
        np.zeros(2, np.dtype([("a", "i1"), ("b", "f8")], align=True)),
        np.rec.array([(1, 2.5)], names="id,price"),
        np.ma.array([1, 2, 3], mask=[False, True, False], fill_value=-1),
        np.ma.array([1.5]),
        np.timedelta64(1, "ns"),
        np.longdouble(1) / 3,
        np.zeros(1, [("id", "i4")])[0],
    ],
    ids=lambda array: f"{type(array).__name__} {array.dtype}",
)
def test_other_kinds_of_arrays(array):
    found = again({"in": [array]})["in"][0]
    assert type(found) is type(array)
    assert (found.dtype.names, found.dtype.itemsize) == (array.dtype.names, array.dtype.itemsize)
    assert repr(found.tolist()) == repr(array.tolist())


def test_a_reader_changes_only_its_own_copy():
    cache = Node()
    cache["a"] = np.arange(3)
    cache["a"][0] = 9
    assert cache["a"].tolist() == [0, 1, 2]


def test_an_array_as_an_argument_is_recognized_by_its_items():
    total = Node().cached(lambda array: float(array.sum()))
    assert [total(np.ones(2)), total(np.ones(3)), total(np.ones(2))] == [2, 3, 2]
    assert total.cache_info().hits == 1


@pytest.mark.parametrize(
    "written",
    [
        ["bytes", [1], b"\x01" * 8, "|O", "C"],
        ["bytes", [1], b"\x01" * 8, [("a", "|O")], "C"],
        ["bytes", [10**12], b"", "<i8", "C"],
        ["fields", [10**12], [], [("a", "|O")]],
        ["later", [1], b"", None],
    ],
)
def test_damaged_arrays_are_refused(written):
    with pytest.raises(EncodeError):
        decode(Packed(b"\x02" + msgpack.packb(["lib:numpy.ndarray", written, msgpack.ExtType(4, b"")])))
