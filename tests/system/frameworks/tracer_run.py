"""Serves `app_traced` under one tracer, which reports to a mock, and prints what two users see as JSON.

    python tracer_run.py TRACER FRAMEWORK

Tracers call their vendors and ask clouds for metadata. So this runs only in a network namespace that has nothing but
loopback, with the tracers pointed at the mock and their searches switched off.
"""

import http.client
import json
import os
import secrets
import socket
import ssl
import subprocess
import sys
import threading
import time
import zlib
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT, MOCK_PORT, TLS_PORT = 8000, 8001, 8002  # the namespace is new, so all ports are free
MOCK = f"http://127.0.0.1:{MOCK_PORT}"
LIMIT_S = 60
BIN = Path(sys.executable).parent

SEARCHES = ("aws", "azure", "azurefunction", "azureappservice", "docker", "gcp", "kubernetes", "pcf")
NEW_RELIC = f"""[newrelic]
license_key = {"0" * 40}
app_name = shop
host = 127.0.0.1
otlp_host = 127.0.0.1
port = {TLS_PORT}
startup_timeout = 60
shutdown_timeout = 60
debug.disable_certificate_validation = true
""" + "".join(f"utilization.detect_{each} = false\n" for each in SEARCHES)

#: The launcher and the variables of each tracer.
TRACERS = {
    "none": ([], {}),
    "datadog": (
        [BIN / "ddtrace-run"],
        {
            "DD_TRACE_AGENT_URL": MOCK,
            "DD_DOGSTATSD_URL": f"udp://127.0.0.1:{MOCK_PORT}",
            "DD_INSTRUMENTATION_TELEMETRY_ENABLED": "false",
            "DD_REMOTE_CONFIGURATION_ENABLED": "false",
            "DD_CRASHTRACKING_ENABLED": "false",
        },
    ),
    "opentelemetry": (
        [BIN / "opentelemetry-instrument"],
        {
            "OTEL_EXPORTER_OTLP_ENDPOINT": MOCK,
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
            "OTEL_EXPERIMENTAL_RESOURCE_DETECTORS": "otel",
            "OTEL_BSP_SCHEDULE_DELAY": "200",
        },
    ),
    "sentry": ([], {"SENTRY_DSN": f"http://key@127.0.0.1:{MOCK_PORT}/1"}),
    "newrelic": ([BIN / "newrelic-admin", "run-program"], {"NEW_RELIC_CONFIG_FILE": "newrelic.ini"}),
}
SERVERS = {
    "fastapi": ["-m", "uvicorn", "--port", str(PORT), "app_traced:api"],
    "flask": ["-m", "gunicorn", "--bind", f"127.0.0.1:{PORT}", "--timeout", str(LIMIT_S), "app_traced:started_site()"],
}
reports = []


class Mock(BaseHTTPRequestHandler):
    """Accepts the reports of every tracer. The fields of its answer are those that New Relic needs to start."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with suppress(zlib.error):
            body = zlib.decompress(body, zlib.MAX_WBITS | 32)
        reports.append(body)
        fields = {"redirect_host": "127.0.0.1", "agent_run_id": "1", "account_id": "1", "trusted_account_key": "1"}
        fields["event_harvest_config"] = {"report_period_ms": 1000, "harvest_limits": {"analytic_event_data": 100}}
        answer = json.dumps({"return_value": fields if "connect" in self.path else None}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_PUT = do_GET = do_POST  # noqa: N815

    def log_message(self, *_):
        pass


def start_mocks():
    certificate = "req -x509 -newkey ed25519 -nodes -subj /CN=mock -keyout key.pem -out cert.pem"
    subprocess.run(["openssl", *certificate.split()], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("cert.pem", "key.pem")
    plain, secure = (ThreadingHTTPServer(("127.0.0.1", port), Mock) for port in (MOCK_PORT, TLS_PORT))
    secure.socket = context.wrap_socket(secure.socket, server_side=True)
    for server in plain, secure:
        threading.Thread(target=server.serve_forever, daemon=True).start()


def ask(method, path, user=""):
    """A request from a traced client, so its headers differ each time. Returns the status, the body and the hit."""
    trace, span = secrets.token_hex(16), secrets.token_hex(8)
    headers = {
        "Authorization": user,
        "traceparent": f"00-{trace}-{span}-01",
        "sentry-trace": f"{trace}-{span}-1",
        "baggage": f"sentry-trace_id={trace},sentry-sample_rate=1",
        "x-datadog-trace-id": str(int(span, 16)),
        "x-datadog-parent-id": str(int(span, 16)),
    }
    connection = http.client.HTTPConnection("127.0.0.1", PORT, timeout=LIMIT_S)
    try:
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        body = json.load(response) if response.status == 200 else None
        return response.status, body, "; hit" in response.getheader("Cache-Status", "")
    finally:
        connection.close()


def within_limit(condition):
    end = time.monotonic() + LIMIT_S
    while not condition() and time.monotonic() < end:
        time.sleep(0.1)


def is_up():
    with suppress(OSError):
        return ask("GET", "/runs")[0]
    return False


def visits():
    users = ("ada", "bob", "ada", "bob")
    seen = [ask("GET", f"/{kind}/tea", user) for kind in ("plain", "other") for user in users]
    seen.append(ask("POST", "/price/tea"))
    seen += [ask("GET", f"/{kind}/tea", user) for kind in ("plain", "other") for user in users]
    return [*seen, *(ask("GET", "/guarded", user) for user in users), ask("GET", "/runs")]


def has_reported():
    """Whether the tracer has named a cached route to the mock."""
    return any(name in report for report in reports for name in (b"/plain/", b"plain_page", b"app_traced:view"))


def main(tracer, framework):
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        sys.exit("run this in a network namespace that has only loopback")
    start_mocks()
    Path("newrelic.ini").write_text(NEW_RELIC)
    launcher, variables = TRACERS[tracer]
    command = [*launcher, sys.executable, *SERVERS[framework]]
    with subprocess.Popen(command, env={**os.environ, **variables}, stdout=sys.stderr) as server:
        try:
            within_limit(lambda: server.poll() is not None or is_up())
            seen = visits()
            within_limit(lambda: tracer == "none" or has_reported())
        finally:
            server.terminate()
    print(json.dumps({"seen": seen, "has_reported": has_reported()}))


if __name__ == "__main__":
    main(*sys.argv[1:])
