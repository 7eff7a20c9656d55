"""A Django site with the one line for web apps, under WSGI and ASGI. Only its views make the node."""

import os

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application

if not settings.configured:
    settings.configure(
        SECRET_KEY=os.urandom(32).hex(),
        ALLOWED_HOSTS=["shop.example"],
        ROOT_URLCONF="line_django_views",
        MIDDLEWARE=["crdtcache.contrib.django.CrdtCacheMiddleware", "django.middleware.common.CommonMiddleware"],
    )

app = get_wsgi_application()
asgi = get_asgi_application()
