"""The settings."""

SECRET_KEY = "made up for this test, and long enough to sign pickles"
ROOT_URLCONF = "drf_of_prices.urls"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "rest_framework", "drf_of_prices"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "development.db", "ATOMIC_REQUESTS": True}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
MIDDLEWARE = ["django.middleware.csrf.CsrfViewMiddleware"]
CACHES = {"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache"}}
