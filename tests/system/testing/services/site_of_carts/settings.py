"""The settings of production, whose hosts a simulation must never connect to."""

SECRET_KEY = "made up for this test, and long enough to sign pickles"
ROOT_URLCONF = "site_of_carts.urls"
ALLOWED_HOSTS = ["testserver"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware", "django.middleware.csrf.CsrfViewMiddleware"]
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
CACHES = {"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": "crdtcache://cache.invalid/shop"}}
