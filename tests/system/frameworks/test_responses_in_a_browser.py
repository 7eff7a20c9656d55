"""Chromium loads a cached page through nginx: a reload gets 304, a purge shows at once, and users stay apart.

Repeated views hit, although analytics change a cookie and a tracer changes its headers each time.
"""

import os
import re
import shutil
import socket
import subprocess
import threading
from collections import Counter
from contextlib import contextmanager

import flask
import pytest
import uvicorn
from fastapi import FastAPI, Request
from fastapi.responses import HTMLResponse
from werkzeug.middleware.proxy_fix import ProxyFix
from werkzeug.serving import make_server

from crdtcache import Node
from crdtcache.contrib.responses import cached_response, cached_view
from tests.ports import free_port
from tests.waiting import eventually

CHROMIUM = shutil.which("chromium")
NGINX = shutil.which("nginx")
pytestmark = pytest.mark.skipif(not (CHROMIUM and NGINX), reason="needs chromium and nginx")
FLAGS = [
    *("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync", "--no-proxy-server"),
    *("--disable-background-networking", "--disable-component-update"),
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]
CONFIGURATION = """
daemon off; master_process off; pid nginx.pid;
events {}
http {
    client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    log_format brief '$request_method $uri $status $sent_http_cache_status';
    access_log access.log brief;
    gzip on; gzip_min_length 1;
    proxy_set_header Host $http_host;
    proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-Host $http_host;
    proxy_set_header X-Request-ID $request_id;
    server {
        listen 127.0.0.1:%d;
        root .;
        location /fastapi { proxy_pass http://127.0.0.1:%d; }
        location /flask { proxy_pass http://127.0.0.1:%d; }
    }
}
"""
VISITOR = """<!doctype html><iframe></iframe><pre></pre><script type="module">
const frame = document.querySelector("iframe");
async function look(navigate) {
    await new Promise(loaded => { frame.onload = loaded; navigate(); });
    document.querySelector("pre").append(frame.contentDocument.body.textContent + ",");
}
for (const path of ["/fastapi", "/flask"]) {
    document.cookie = "user=ada";
    await look(() => frame.src = path);
    await look(() => frame.contentWindow.location.reload());
    await look(() => frame.contentWindow.location.reload());
    await fetch(path, {method: "POST"});
    await look(() => frame.src = path);
    document.cookie = "user=bob";
    void document.cookie;  // the write is asynchronous, and a read waits for it
    await look(() => frame.src = path);
}
</script>"""

TRACED_VISITOR = """<!doctype html><iframe></iframe><pre></pre><script type="module">
const frame = document.querySelector("iframe");
document.cookie = "user=ada";
for (const path of ["/fastapi", "/flask"]) {
    for (let view = 0; view < 22; view++) {
        const trace = crypto.randomUUID().replaceAll("-", "");
        document.cookie = `_ga=GA1.1.${view}.1800000000`;
        document.cookie = `_ga_SITE=GS2.1.s1800000000$o1$g1$t${1800000000 + view}`;
        if (view < 11) {
            await new Promise(loaded => { frame.onload = loaded; frame.src = path; });
        } else {
            const baggage = `sentry-environment=production,sentry-trace_id=${trace},sentry-sample_rand=0.${view}`;
            await fetch(path, {headers: {"sentry-trace": `${trace}-${trace.slice(16)}-1`, baggage}});
        }
    }
}
</script>"""


def applications():
    cache = Node()
    edits = Counter()
    api = FastAPI()
    site = flask.Flask(__name__)

    def edit(page):
        edits[page] += 1
        cache.invalidate_tags(page)
        return ""

    @api.get("/fastapi", response_class=HTMLResponse)
    @cached_response(cache, tags=["fastapi"])
    def route(request: Request):
        return f"{request.cookies['user']} {edits['fastapi']}"

    @site.get("/flask")
    @cached_view(cache, tags=["flask"])
    def view():
        return f"{flask.request.cookies['user']} {edits['flask']}"

    api.post("/{page}")(edit)
    site.post("/<page>")(edit)
    return api, ProxyFix(site)


@contextmanager
def running(serve, stop):
    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield
    finally:
        stop()
        thread.join()


@pytest.fixture
def address(tmp_path):
    api, site = applications()
    asgi = uvicorn.Server(uvicorn.Config(api, log_config=None, loop="asyncio", ws="none"))
    wsgi = make_server("127.0.0.1", 0, site)
    listener = socket.create_server(("127.0.0.1", 0))
    port = free_port()
    (tmp_path / "nginx.conf").write_text(CONFIGURATION % (port, listener.getsockname()[1], wsgi.port))
    (tmp_path / "index.html").write_text(VISITOR)
    (tmp_path / "traced.html").write_text(TRACED_VISITOR)
    nginx = subprocess.Popen([NGINX, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"])
    with (
        running(nginx.wait, nginx.terminate),
        running(lambda: asgi.run([listener]), lambda: setattr(asgi, "should_exit", True)),
        running(wsgi.serve_forever, wsgi.shutdown),
    ):
        eventually((tmp_path / "nginx.pid").exists)  # it is written once nginx listens
        yield f"http://127.0.0.1:{port}/"


def visit(address, tmp_path):
    command = [CHROMIUM, *FLAGS, f"--user-data-dir={tmp_path}/profile", "--virtual-time-budget=60000", "--dump-dom"]
    if os.geteuid() == 0:
        command.append("--no-sandbox")
    return subprocess.run([*command, address], capture_output=True, text=True, timeout=120, check=True).stdout


def test_repeated_views_hit_beside_analytics_and_a_tracer(address, tmp_path):
    visit(f"{address}traced.html", tmp_path)
    log = (tmp_path / "access.log").read_text()
    for path in "/fastapi", "/flask":
        # A navigation and a script send different headers, so each has a page.
        assert re.findall(rf"GET {path} \d+ crdtcache; (.*)", log) == ["fwd=miss", *["hit"] * 10] * 2


def test_a_reload_a_purge_and_a_second_user(address, tmp_path):
    shown = visit(address, tmp_path)
    assert re.search("<pre>(.*?)</pre>", shown)[1] == "ada 0,ada 0,ada 0,ada 1,bob 1," * 2
    log = (tmp_path / "access.log").read_text()
    for path in "/fastapi", "/flask":
        answers = re.findall(rf"GET {path} (\d+) crdtcache; (.*)", log)
        assert [status for status, _ in answers] == ["200", "304", "304", "200", "200"]
        assert answers[2] == ("304", "hit")  # the first reload may have another Referer than the first load
