"""Makes the backends of Django, Flask-Caching and dogpile.cache, with the options that a tour needs."""

from dogpile.cache import make_region
from flask_caching import Cache

from crdtcache.contrib.django import CrdtCache
from tests.swarm import apps
from tests.swarm.tours.guide import in_each_worker


def of_flask(prefix, secret="swarm", **options):
    def make(service):
        app = apps.new_flask_app()
        app.secret_key = secret
        config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_KEY_PREFIX": prefix}
        config["CACHE_OPTIONS"] = {"node": service.node, **options}
        with app.app_context():
            return Cache(app, with_jinja2_ext=False, config=config).cache

    return in_each_worker(make)


def of_django(tour, prefix, **options):
    return tour.awaiting(in_each_worker(lambda _: CrdtCache("", {"OPTIONS": {"NAMESPACE": prefix, **options}})))


def of_dogpile(**options):
    arguments = {name.lower(): value for name, value in options.items()}
    return in_each_worker(
        lambda service: make_region().configure("crdtcache", arguments={"node": service.node, **arguments})
    )


def of_the_framework(tour, prefix, **options):
    return of_django(tour, prefix, **options) if tour.set_up.django else of_flask(prefix, **options)


def each_with(tour, **options):
    """The adapters that this set-up can have."""
    found = [of_flask(f"{tour.key}-flask", **options), of_dogpile(**options)]
    if tour.set_up.django:
        found.append(of_django(tour, f"{tour.key}-django", **options))
    return found
