"""Finds the part at which a streamed body ends for its client, so that the middleware can wait before it sends that.

A client that knows the Content-Length has the whole response with its last byte, although the producer may go on.
"""

from collections.abc import Iterable


class BodyEnd:
    """Counts the parts of one body against the Content-Length among its headers."""

    __slots__ = ("_sent", "headers")

    def __init__(self, headers: Iterable[tuple[str, str] | tuple[bytes, bytes]] = ()) -> None:
        #: A WSGI app may give its headers as late as with its first part.
        self.headers = headers
        self._sent = 0

    def is_reached_by(self, part: bytes) -> bool:
        """Count `part`; whether the client has the whole body with it."""
        self._sent += len(part)
        for name, value in self.headers:
            if name.lower() == ("content-length" if isinstance(name, str) else b"content-length"):
                return value.strip().isdigit() and self._sent >= int(value)
        return False
