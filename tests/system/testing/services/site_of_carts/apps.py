"""Both kinds of apps, started as in the production set-up."""

from django.core.asgi import get_asgi_application
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application

from crdtcache.contrib.probe import ProbeASGI, ProbeWSGI

wsgi = ProbeWSGI(get_wsgi_application())
asgi = ProbeASGI(get_asgi_application())
cache.node.start().wait_ready()
