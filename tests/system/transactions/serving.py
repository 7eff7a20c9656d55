"""Runs a part of a test as the handler of a web request."""

from contextlib import contextmanager

from crdtcache.process import request_scope


@contextmanager
def serving(request):
    """`request` is a method, a WSGI environ or an ASGI scope."""
    scope = request_scope.begin({"method": request} if isinstance(request, str) else dict(request), serving)
    scope.reads = None  # it renders no page, even if an earlier test of this process has cached one
    try:
        yield
    finally:
        request_scope.end(scope, serving)
