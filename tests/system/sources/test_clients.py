"""Real clients meet the faults of a local server. An outage gives the old result, and a refusal ends it."""

import asyncio
import contextlib
import socket
import struct
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from crdtcache import MISSING, Node
from crdtcache.testing import FakeClock
from tests.extras import needed
from tests.ports import free_port

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore::ResourceWarning")]

OUTAGES = ["closed port", "silent", "hang-up", "reset", "half a body", "408", "429", "500", "503"]
REFUSALS = ["403", "404"]


class Faulty(BaseHTTPRequestHandler):
    def do_GET(self):
        fault = self.server.fault
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if fault == "silent":
            self.rfile.read(1)  # until the client gives up
        elif fault == "reset":
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.rfile.close()
            self.connection.close()
        elif fault != "hang-up":
            body = b'{"error": {"message": "no"}}'
            self.send_response(200 if fault == "half a body" else int(fault))
            self.send_header("Content-Length", str(len(body) * (2 if fault == "half a body" else 1)))
            self.end_headers()
            self.wfile.write(body)

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def server_with(fault):
    """The port of a server that has `fault`."""
    if fault == "closed port":
        yield free_port()
        return
    with ThreadingHTTPServer(("127.0.0.1", 0), Faulty) as server:
        server.fault = fault
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@pytest.fixture(autouse=True)
def _no_other_hosts(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


def by_urllib(url, timeout):
    urllib.request.urlopen(url, timeout=timeout).read()


def by_requests(url, timeout):
    needed("requests").get(url, timeout=timeout).raise_for_status()


def by_requests_with_retries(url, timeout):
    adapters = needed("requests.adapters")
    with needed("requests").Session() as session:
        session.mount("http://", adapters.HTTPAdapter(max_retries=adapters.Retry(1, status_forcelist=range(400, 600))))
        session.get(url, timeout=timeout)


def by_httpx(url, timeout):
    needed("httpx").get(url, timeout=timeout).raise_for_status()


def by_aiohttp(url, timeout):
    aiohttp = needed("aiohttp")

    async def get():
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(timeout), raise_for_status=True) as session:
            await (await session.get(url)).read()

    asyncio.run(get())


def by_botocore(url, timeout):
    config = needed("botocore.config").Config(read_timeout=timeout, retries={"total_max_attempts": 1})
    keys = {"aws_access_key_id": "none", "aws_secret_access_key": "none"}
    client = needed("botocore.session").get_session().create_client("s3", "eu", endpoint_url=url, config=config, **keys)
    client.get_object(Bucket="shop", Key="prices")["Body"].read()


def by_stripe(url, timeout):
    stripe = needed("stripe")
    http = stripe.RequestsClient(timeout=timeout)
    client = stripe.StripeClient("none", base_addresses={"api": url}, http_client=http, max_network_retries=0)
    client.v1.prices.retrieve("tea")


def by_gql(url, timeout):
    gql, transport = needed("gql"), needed("gql.transport.requests").RequestsHTTPTransport(url, timeout=timeout)
    gql.Client(transport=transport).execute(gql.gql("{ price }"))


def by_pybreaker(url, timeout):
    requests = needed("requests")

    def is_refusal(error):
        return isinstance(error, requests.HTTPError) and str(error.response.status_code) in REFUSALS

    needed("pybreaker").CircuitBreaker(fail_max=1, exclude=[is_refusal]).call(by_requests, url, timeout)


def survives(ask):
    """Whether a result stands in when its refresh calls `ask`. If it does not, it must have ended."""
    clock, steps = FakeClock(), [ask, lambda: "old"]
    load = Node(clock=clock).cached(key="k", ttl=1, stale_ttl="1h")(lambda: steps.pop()())  # noqa: PLW0108
    load()
    clock.tick(2)
    with contextlib.suppress(Exception):
        return load() == "old"
    assert load.peek() is MISSING
    return False


@pytest.mark.parametrize("fault", [*OUTAGES, *REFUSALS])
@pytest.mark.parametrize(
    "client",
    [
        by_urllib,
        by_requests,
        by_requests_with_retries,
        by_httpx,
        by_aiohttp,
        by_botocore,
        by_stripe,
        by_gql,
        by_pybreaker,
    ],
)
def test_clients_of_http(client, fault):
    needed({by_urllib: "urllib", by_requests_with_retries: "requests"}.get(client, client.__name__.removeprefix("by_")))
    with server_with(fault) as port:
        timeout = 0.2 if fault == "silent" else 60
        assert survives(lambda: client(f"http://127.0.0.1:{port}", timeout)) == (fault in OUTAGES)


@pytest.mark.parametrize("code", ["UNAVAILABLE", "RESOURCE_EXHAUSTED", "INTERNAL", "NOT_FOUND", "PERMISSION_DENIED"])
def test_codes_of_grpc(code):
    grpc = needed("grpc")
    method = grpc.unary_unary_rpc_method_handler(lambda _, context: context.abort(grpc.StatusCode[code], "no"))
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, [grpc.method_handlers_generic_handler("Shop", {"Price": method})])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            has_survived = survives(lambda: channel.unary_unary("/Shop/Price")(b"", timeout=60))
        server.stop(None).wait()
    assert has_survived == (code not in {"NOT_FOUND", "PERMISSION_DENIED"})


@pytest.mark.parametrize("fault", ["closed port", "hang-up"])
def test_grpc_without_its_server(fault):
    with server_with(fault) as port, needed("grpc").insecure_channel(f"127.0.0.1:{port}") as channel:
        assert survives(lambda: channel.unary_unary("/Shop/Price")(b"", timeout=1))


@pytest.mark.parametrize(
    ("name", "is_outage"),
    [
        ("TooManyConnectionsError", True),
        ("QueryCanceledError", True),
        ("AdminShutdownError", True),
        ("ConnectionDoesNotExistError", True),
        ("InternalClientError", True),
        ("InsufficientPrivilegeError", False),
        ("RaiseError", False),
    ],
)
def test_errors_of_asyncpg(name, is_outage):
    error = getattr(needed("asyncpg"), name)("no")

    def ask():
        raise error

    assert survives(ask) == is_outage
