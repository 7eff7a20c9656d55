"""`cached_view` on the views of Django and Django REST framework."""

import pytest

from tests.extras import needed
from tests.system.contrib.support import script

SITE = """
    import asyncio, contextvars, logging, sys, tempfile, types
    import django
    from django.conf import settings
    from asgiref.sync import sync_to_async
    from django.core.cache import cache
    from crdtcache.contrib.django import cached, invalidate_tags
    from crdtcache.contrib.responses import cached_view
    tenant = contextvars.ContextVar("tenant", default="acme")
    folder = tempfile.TemporaryDirectory()
    import atexit; atexit.register(folder.cleanup)
    warnings = []
    handler = logging.Handler(); handler.emit = lambda record: warnings.append(record.getMessage())
    logging.getLogger().addHandler(handler)

    def country(get_response):
        def middleware(request):
            request.country = request.META["REMOTE_ADDR"]
            return get_response(request)
        return middleware

    sys.modules["urls"] = urls = types.ModuleType("urls")
    urls.urlpatterns = []
    settings.configure(
        SECRET_KEY="tests only", ALLOWED_HOSTS=["*"], ROOT_URLCONF="urls", USE_TZ=True,
        CACHES={"default": {
            "BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": "crdtcache:///one?listen=none",
            "KEY_FUNCTION": lambda key, prefix, version: f"{tenant.get()}:{key}",
        }},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder.name}/db"}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
        SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
        MIDDLEWARE=[
            "crdtcache.contrib.django.CrdtCacheMiddleware",
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.locale.LocaleMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
            "__main__.country",
        ],
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": {"loaders": [
            ("django.template.loaders.locmem.Loader", {"page": "{{ text }}"}),
        ]}}],
    )
    django.setup()
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.http import HttpResponse, StreamingHttpResponse
    from django.template.response import TemplateResponse
    from django.test import AsyncClient, Client, override_settings
    from django.urls import clear_url_caches, path
    from django.utils.decorators import method_decorator
    from django.views import View
    call_command("migrate", verbosity=0)
    runs, names = [], {"ada": "Ada", "bob": "Bob", "": "guest"}
    page = cached_view(cache, ttl="1h", tags=["page:{n}"])

    @cached(key="name:{username}")
    def name_of(username):
        return f"{names[username]} of {tenant.get()}"

    def text(request):
        runs.append(1)
        return name_of(request.user.username)

    def routed(view):
        urls.urlpatterns.append(path(f"{len(urls.urlpatterns)}/<int:n>", view))
        clear_url_caches()
        return f"/{len(urls.urlpatterns) - 1}/7"

    def browser(username):
        client = Client(headers={"Accept": "application/json"})
        client.force_login(User.objects.get_or_create(username=username)[0])
        return client

    def shown(client, url, **more):
        before = len(runs)
        answer = client.get(url, **more)
        body = answer.content.decode().strip('"')
        return body if answer.status_code == 200 else answer.status_code, len(runs) - before

    ada, bob = browser("ada"), browser("bob")

    def check(view):
        url = routed(view)
        ada.get(url)  # it may be slow, and a request that creates a tag over `max_drift` after its start stores no page
        names["ada"] = "Ada"
        name_of.invalidate("ada")
        assert [shown(ada, url), shown(ada, url)] == [("Ada of acme", 1), ("Ada of acme", 0)], (view, warnings)
        assert shown(bob, url) == ("Bob of acme", 1)
        tenant.set("globex")
        assert shown(bob, url) == ("Bob of globex", 1)
        tenant.set("acme")
        hit = ada.get(url)
        assert (hit["Cache-Status"], hit["Cache-Control"]) == ("crdtcache; hit", "private, no-cache")
        assert shown(ada, url, headers={"If-None-Match": hit["ETag"]}) == (304, 0)
        names["ada"] = "Grace"
        name_of.invalidate("ada")
        assert [shown(ada, url), shown(bob, url)] == [("Grace of acme", 1), ("Bob of acme", 0)]
        invalidate_tags("page:7")
        assert shown(bob, url) == ("Bob of acme", 1)
        tenant.set("globex")
        assert shown(bob, url)[1] == 0 or view.__name__ == "on_node"
        tenant.set("acme")
        return url
"""


@pytest.fixture(autouse=True)
def _django():
    needed("django")


def test_each_kind_of_view_has_pages_for_each_user_and_tenant_that_end_with_their_data():
    code = """
    def plain(request, n):
        return HttpResponse(text(request))

    def on_node(request, n):
        return plain(request, n)

    def lazy(request, n):
        return TemplateResponse(request, "page", {"text": lambda: text(request)})

    async def later(request, n):
        return lazy(request, n)

    class Base(View):
        def get(self, request, *args, **kwargs):
            return lazy(request, **kwargs)

    class Direct(View):
        @page
        def get(self, request, **kwargs):
            return plain(request, **kwargs)

    class Later(View):
        @method_decorator(page)
        async def get(self, request, n):
            return await sync_to_async(plain)(request, n)

    def subclass():
        return type("Sub", (Base,), {})

    for view in (
        page(plain), page(lazy), page(later), Direct.as_view(), Later.as_view(), page(subclass().as_view()),
        method_decorator(page, name="get")(subclass()).as_view(),
        method_decorator(page, name="dispatch")(subclass()).as_view(),
        cached_view(cache.node, tags=["page:{n}"])(on_node),
    ):
        check(view)
    assert not warnings, warnings

    url = routed(page(later))
    async def twice():
        return [(await AsyncClient().get(url))["Cache-Status"] for _ in range(2)]
    assert asyncio.run(twice()) == ["crdtcache; fwd=miss", "crdtcache; hit"]

    url = routed(page(plain))
    with override_settings(CACHES={"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}):
        assert [shown(bob, url), shown(bob, url)] == [("Bob of acme", 1)] * 2
    """
    script(SITE + code)


def test_the_first_parameter_of_a_method_may_have_any_name():
    code = """
    class Handler(View):
        @page
        def get(this, request, n):
            return HttpResponse(text(request))

    class Dispatcher(View):
        @page
        def dispatch(view, request, n):
            return super().dispatch(request, n=n)
        def get(_, request, n):
            return HttpResponse(text(request))

    class Admin:
        @page
        def report(site, request, n):
            return HttpResponse(text(request))

    for view in (Handler.as_view(), Dispatcher.as_view(), Admin().report):
        check(view)
    """
    script(SITE + code)


def test_a_hit_skips_no_check_of_a_class_or_of_rest_framework():
    needed("rest_framework")
    code = """
    from django.contrib.auth.mixins import UserPassesTestMixin
    from rest_framework import decorators, permissions, serializers, viewsets
    from rest_framework.response import Response
    from rest_framework.views import APIView
    banned = []

    class Allowed(permissions.BasePermission):
        def has_permission(self, request, view):
            return not banned

    class Mixed(UserPassesTestMixin, View):
        def test_func(self):
            return not banned
        def get(self, request, n):
            return HttpResponse(text(request))

    class Api(APIView):
        permission_classes = [Allowed]
        def get(self, request, n):
            return Response(text(request))

    class Rows(viewsets.ViewSet):
        permission_classes = [Allowed]
        @page
        def retrieve(self, request, n):
            return Response(text(request))

    def function(request, n):
        return Response(text(request))

    def api(function):
        return decorators.api_view()(decorators.permission_classes([Allowed])(function))

    for view in (
        api(page(function)), page(api(function)), page(Api.as_view()), Rows.as_view({"get": "retrieve"}),
        method_decorator(page, name="dispatch")(type("Sub", (Api,), {})).as_view(), page(Mixed.as_view()),
    ):
        url = check(view)
        banned.append(1)
        assert shown(bob, url) == (403, 0)
        banned.clear()

    class Users(serializers.ModelSerializer):
        class Meta:
            model, fields = User, ["username", "is_staff"]

    url = routed(api(page(lambda request, n: Response(Users(User.objects.order_by("pk"), many=True).data))))
    miss, hit = ada.get(url), ada.get(url)
    assert hit["Cache-Status"] == "crdtcache; hit", warnings
    assert hit.json() == miss.json() == [{"username": each, "is_staff": False} for each in ("ada", "bob")]
    assert hit["Content-Type"] == "application/json"

    url = routed(api(cached_view(cache, ignore=["Cookie"])(function)))
    assert [shown(ada, url)[0], shown(bob, url)[0]] == ["Grace of acme", "Bob of acme"]
    """
    script(SITE + code)


def test_a_hit_of_rest_framework_has_the_bytes_and_headers_of_its_miss():
    needed("rest_framework")
    code = """
    from rest_framework.renderers import BaseRenderer, JSONRenderer
    from rest_framework.response import Response
    from rest_framework.views import APIView

    class Titled(BaseRenderer):
        media_type, format = "text/csv", "csv"
        def render(self, data, _, context):
            return f"{context['view'].title},{data.unit}"

    class Price(dict):
        unit = "euro"

    class Api(APIView):
        title, renderer_classes = "prices", [JSONRenderer, Titled]
        @cached_view(cache, vary=[])
        def get(self, request, n):
            runs.append(1)
            return Response(Price(tea=3))

    url = routed(Api.as_view())
    for accept, body in [("text/csv", b"prices,euro"), ("application/json", b'{"tea":3}')]:
        miss, hit = (ada.get(url, headers={"Accept": accept}) for _ in range(2))
        assert miss.content == hit.content == body
        assert {name for name, _ in miss.items() ^ hit.items()} == {"cache-status", "age"}
    assert len(runs) == 2

    class Wrapping(Api):
        def finalize_response(self, request, response, *args, **kwargs):
            response.data = {"result": response.data}
            return super().finalize_response(request, response, *args, **kwargs)

    url = routed(Wrapping.as_view())
    assert [ada.get(url).json() for _ in range(2)] == [{"result": {"tea": 3}}] * 2
    assert "which finalize_response may still change" in warnings[-1]
    """
    script(SITE + code)


def test_the_etag_of_a_view_stays_and_a_template_for_all_is_stored():
    code = """
    from django.contrib.auth.context_processors import auth
    from django.template import Engine, RequestContext
    from django.views.decorators.http import etag

    def plain(request, n):
        return HttpResponse(text(request))

    outer, inner = etag(lambda request, n: "outer"), etag(lambda request, n: "inner")
    for view, tag in [(outer(page(plain)), '"outer"'), (outer(page(inner(plain))), '"inner"')]:
        url = routed(view)
        assert [ada.get(url)["ETag"] for _ in range(2)] == [tag, tag]

    def url_of(source):
        def view(request, n):
            runs.append(1)
            return HttpResponse(Engine().from_string(source).render(RequestContext(request, processors=[auth])))
        return routed(cached_view(cache, ignore=["Cookie"])(view))

    url = url_of("for all")
    assert [shown(ada, url), shown(bob, url)] == [("for all", 1), ("for all", 0)]
    url = url_of("{% if user %}{{ user }}{% endif %}")
    assert [shown(ada, url), shown(bob, url)] == [("ada", 1), ("bob", 1)]
    """
    script(SITE + code)


def test_cached_response_refuses_a_view_of_django_or_flask():
    code = """
    import flask, pytest
    from crdtcache import ConfigError, Node
    from crdtcache.contrib.responses import cached_response

    def view(request=None, n=0):
        return "text"

    view = cached_response(Node(listen=None))(view)
    app = flask.Flask("app")
    app.testing = True
    app.add_url_rule("/", view_func=view)
    assert view() == "text"
    for visit in (lambda: ada.get(routed(view)), lambda: app.test_client().get("/")):
        with pytest.raises(ConfigError, match="use cached_view"):
            visit()
    """
    script(SITE + code)


def test_a_page_suits_its_visitor():
    code = """
    from django.contrib import messages
    from django.middleware.csrf import get_token
    from django.utils import translation
    from django.views.decorators.clickjacking import xframe_options_exempt

    def url_of(show, **options):
        return routed(cached_view(cache, **options)(lambda request, n: HttpResponse(runs.append(1) or show(request))))

    url = url_of(lambda request: request.user.username)
    assert shown(bob, url) == ("bob", 1)
    User.objects.filter(username="bob").update(is_active=False)
    assert shown(bob, url) == ("", 1)

    url = url_of(lambda request: translation.get_language(), vary=[])
    assert [shown(ada, url, headers={"Accept-Language": each}) for each in ("de", "fr", "de")] == [
        ("de", 1), ("fr", 1), ("de", 0)
    ]
    for show in lambda request: request.country, lambda request: request.environ["REMOTE_ADDR"]:
        url = url_of(show)
        assert [shown(ada, url, REMOTE_ADDR=each) for each in "121"] == [("1", 1), ("2", 1), ("1", 0)], warnings

    target = routed(lambda request, n: HttpResponse())
    for options, runs_of_third in ({}, 0), ({"ignore": ["Cookie"]}, 1), ({"ignore": ["csrftoken"]}, 0):
        url = url_of(get_token, **options)
        for visitor in Client(enforce_csrf_checks=True), Client(enforce_csrf_checks=True):
            pages = [shown(visitor, url) for _ in range(3)]
            assert [count for _, count in pages] == [1, 1, runs_of_third], (options, pages, warnings)
            assert {visitor.post(target, {"csrfmiddlewaretoken": token}).status_code for token, _ in pages} == {200}

    url = url_of(lambda request: "".join(map(str, messages.get_messages(request))))
    tell = routed(lambda request, n: messages.info(request, "saved") or HttpResponse())
    for _ in range(2):
        ada.get(tell)
        assert [shown(ada, url)[0], shown(ada, url)[0]] == ["saved", ""]

    guest = Client(headers={"Accept": "application/json"})
    url = url_of(lambda request: "for all", ignore=["Cookie"])
    assert [shown(ada, url), shown(guest, url)] == [("for all", 1), ("for all", 0)]
    url = url_of(lambda request: request.user.username, ignore=["session"])
    assert [shown(ada, url), shown(guest, url)] == [("ada", 1), ("", 1)]

    url = url_of(lambda request: len(request.COOKIES.get("sessionid", "")) > 0, ignore=["Cookie"])
    assert [shown(ada, url), shown(guest, url)] == [("True", 1), ("False", 1)]

    def with_cookie(request, n):
        response = HttpResponse()
        response.set_cookie("seen", "1")
        return response

    for view in (
        with_cookie, xframe_options_exempt(lambda request, n: HttpResponse()),
        lambda request, n: request.session.update({"seen": 1}) or HttpResponse(),
        lambda request, n: messages.info(request, "hello") or HttpResponse(),
        lambda request, n: StreamingHttpResponse(["a"]), lambda request, n: HttpResponse(status=404),
    ):
        url = routed(page(view))
        assert [Client().get(url)["Cache-Status"] for _ in range(2)] == ["crdtcache; fwd=miss"] * 2
    """
    script(SITE + code)


def test_the_first_page_of_a_process_ends_with_what_middleware_has_read(tmp_path):
    (tmp_path / "late_urls.py").write_text(
        "from django.core.cache import cache\n"
        "from django.http import HttpResponse\n"
        "from django.urls import path\n"
        "from crdtcache.contrib.responses import cached_view\n"
        "urlpatterns = [path('', cached_view(cache)(lambda request: HttpResponse(request.plan)))]\n"
    )
    script(f"""
    import sys, django
    from django.conf import settings
    from django.test import Client
    from crdtcache.contrib.django import cached
    sys.path.append({str(tmp_path)!r})
    plans = ["free"]
    plan = cached(key="plan")(lambda: plans[-1])

    def with_plan(get_response):
        return lambda request: setattr(request, "plan", plan()) or get_response(request)

    settings.configure(
        ALLOWED_HOSTS=["*"], ROOT_URLCONF="late_urls",
        MIDDLEWARE=["crdtcache.contrib.django.CrdtCacheMiddleware", "__main__.with_plan"],
        CACHES={{"default": dict(BACKEND="crdtcache.contrib.django.CrdtCache", LOCATION="crdtcache:///a?listen=none")}},
    )
    django.setup()
    assert [Client().get("/")["Cache-Status"] for _ in range(2)] == ["crdtcache; fwd=miss", "crdtcache; hit"]
    plans.append("paid")
    plan.invalidate()
    assert Client().get("/").content == b"paid"
    """)


@pytest.mark.parametrize("is_first_middleware_ours", [False, True])
def test_an_address_or_a_cookie_that_only_middleware_has_read_counts(tmp_path, is_first_middleware_ours):
    (tmp_path / "late_urls.py").write_text(
        "from django.core.cache import cache\n"
        "from django.http import HttpResponse\n"
        "from django.urls import path\n"
        "from django.views import View\n"
        "from crdtcache.contrib.responses import cached_view\n"
        "from __main__ import found\n"
        "class Page(View):\n"
        "    @cached_view(cache)\n"
        "    def get(self, request, n): return HttpResponse(found.get())\n"
        "def other(request): return HttpResponse(type(request.META) is type(request.COOKIES) is dict)\n"
        "page = cached_view(cache)(lambda request, n: HttpResponse(found.get()))\n"
        "urlpatterns = [path('other', other), path('class/<n>', Page.as_view()), path('<n>', page)]\n"
    )
    script(f"""
    import asyncio, contextvars, sys, django
    from django.conf import settings
    from django.test import AsyncClient, Client
    sys.path.append({str(tmp_path)!r})
    found = contextvars.ContextVar("found")

    def hook(get_response):
        return lambda request: (found.set(read(request)), get_response(request))[1]

    ours = ["crdtcache.contrib.django.CrdtCacheMiddleware"] * {is_first_middleware_ours}
    settings.configure(
        ALLOWED_HOSTS=["*"], ROOT_URLCONF="late_urls",
        MIDDLEWARE=[*ours, "django.middleware.csrf.CsrfViewMiddleware", "__main__.hook"],
        CACHES={{"default": {{"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": "crdtcache:///a?listen=none"}}}},
    )
    django.setup()

    def visit(url, name, is_async=False):
        headers = {{"X-Real-IP": name, "Cookie": "_ga=" + name}}
        if is_async:
            answer = asyncio.run(AsyncClient().get(url, headers=headers))
        else:
            answer = Client().get(url, headers=headers, REMOTE_ADDR=name)
        return answer.content.decode(), answer["Cache-Status"].endswith("hit")

    apart = [("a", False), ("b", False), ("a", True), ("b", True)]
    for number, read in enumerate([
        lambda request: request.META["REMOTE_ADDR"],
        lambda request: request.META.get("HTTP_X_REAL_IP"),
        lambda request: request.COOKIES["_ga"],
        lambda request: request.headers["X-Real-IP"],
    ]):
        for url in (f"/{{number}}", f"/class/{{number}}"):
            assert [visit(url, name) for name in "abab"] == apart, url
    assert [visit("/async", name, True) for name in "abab"] == apart

    def read(request):
        request.META["HTTP_ORIGIN"] = "changed"
        return request.headers["Origin"] + request.COOKIES.get("language", "")

    assert [visit("/shared", name) for name in "ab"] == [("changed", False), ("changed", True)]
    assert Client().get("/other").content == b"True"
    """)
