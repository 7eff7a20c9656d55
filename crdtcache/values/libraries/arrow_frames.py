"""Tables of pyarrow, and frames and series of polars, as streams of Arrow IPC. Polars writes them by itself."""

from __future__ import annotations

import io
import sys
from typing import Any, Final

from crdtcache.errors import EncodeError
from crdtcache.values.libraries.arrow_stream import check_stream
from crdtcache.values.libraries.encoding import Encoding, exactly, loaded

__all__ = ["ENCODINGS", "arrow", "read_table", "write_table"]

_OLDEST: Final = (14, 0, 1)  # earlier releases unpickle the extension types in a stream


def arrow() -> Any:
    """The module pyarrow, which pandas imports if it is installed. Raises `EncodeError` with the way to get it."""
    module = sys.modules.get("pyarrow")
    if module is None or tuple(int(part) for part in module.__version__.split(".")[:3]) < _OLDEST:
        raise EncodeError("frames are stored as Arrow IPC, which needs pyarrow 14.0.1 or later: pip install pyarrow")
    return module


def write_table(table: Any) -> bytes:
    """The IPC stream of a `pyarrow.Table`."""
    sink = io.BytesIO()
    with arrow().ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return sink.getvalue()


def read_table(stream: bytes) -> Any:
    """The `pyarrow.Table` in `stream`."""
    table = arrow().ipc.open_stream(stream).read_all()
    table.validate(full=True)  # an offset beyond its buffer would be followed later, outside of any check
    return table


def _write_polars(frame: Any) -> bytes:
    objects = [name for name, dtype in frame.schema.items() if dtype == loaded("polars").Object]
    if objects:
        raise EncodeError(f"the column {objects[0]!r} has the dtype Object, which holds addresses in this process")
    sink = io.BytesIO()
    frame.write_ipc_stream(sink)
    return sink.getvalue()


def _read_polars(stream: bytes) -> Any:
    polars = loaded("polars")
    check_stream(stream)
    try:
        return polars.read_ipc_stream(io.BytesIO(stream))
    except polars.exceptions.PanicException as error:  # no `Exception`
        raise EncodeError(f"polars cannot read the stream: {error}") from None


def _write_dtype(dtype: Any) -> object:
    """An empty series of it."""
    empty = loaded("polars").Series([], dtype=dtype)
    if empty.dtype != dtype:
        raise EncodeError(f"no column has the dtype {dtype!r}: store its name")
    return empty


ENCODINGS: Final = {
    "pyarrow.Table": Encoding(exactly("pyarrow", "Table"), write_table, read_table),
    "polars.DataFrame": Encoding(exactly("polars", "DataFrame"), _write_polars, _read_polars),
    "polars.Schema": Encoding(
        exactly("polars", "Schema"),
        lambda schema: loaded("polars").DataFrame(schema=schema),
        lambda empty: empty.schema,
    ),
    "polars.dtype": Encoding(
        lambda kind: kind.__module__.partition(".")[0] == "polars" and issubclass(kind, loaded("polars").DataType),
        _write_dtype,
        lambda empty: empty.dtype,
    ),
    "polars.Series": Encoding(
        exactly("polars", "Series"),
        lambda series: [series.name, _write_polars(series.to_frame("values"))],
        lambda written: _read_polars(written[1]).to_series().alias(written[0]),
    ),
}
