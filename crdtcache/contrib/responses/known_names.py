"""The headers and cookies whose meaning is known: those that say nothing about a page, and those that name a user.

A name that these lists lack only costs hits, because it stays in the key. A `*` stands for any text.
"""

import re
from collections.abc import Callable, Iterable
from typing import Final


def matcher(patterns: Iterable[str]) -> Callable[[str], object]:
    """A test of whether a name fits one of `patterns`.

    >>> fits = matcher(["utm_*", "filter[id]"])
    >>> [bool(fits(name)) for name in ("utm_source", "filter[id]", "utm")]
    [True, True, False]
    """
    choices = [".*".join(map(re.escape, pattern.split("*"))) for pattern in patterns]
    return re.compile("|".join(choices) or "(?!)", re.DOTALL).fullmatch


_OF_CACHES_AND_TRANSPORT: Final = (
    *("if-none-match", "if-modified-since", "cache-control", "pragma"),
    *("connection", "keep-alive", "accept-encoding", "priority"),
)
_OF_TRACERS: Final = (
    *("traceparent", "tracestate", "b3", "x-b3-*", "uber-trace-id", "ot-tracer-*", "x-ot-span-context", "sw8"),
    *("sentry-trace", "x-datadog-*", "newrelic", "x-newrelic-id", "x-newrelic-transaction", "elastic-apm-traceparent"),
    *("x-instana-t", "x-instana-s", "x-instana-l", "x-dynatrace", "x-dtpc", "x-honeycomb-trace", "grpc-trace-bin"),
    *("x-amzn-trace-id", "x-cloud-trace-context", "x-client-trace-id", "request-id", "request-context"),
    *("x-request-id", "x-correlation-id", "x-request-start", "x-queue-start"),
)
_OF_PROXIES: Final = (
    *("via", "cdn-loop", "x-forwarded-server", "x-varnish", "x-timer", "fastly-ff", "cf-ray", "x-amz-cf-id"),
    *("x-amzn-requestid", "x-azure-ref", "x-azure-requestchain", "x-arr-log-id", "x-appgw-trace-id"),
    *("x-ms-request-id", "x-ms-client-request-id", "akamai-origin-hop", "x-akamai-request-id", "x-kong-request-id"),
    *("x-envoy-attempt-count", "x-envoy-expected-rq-timeout-ms", "x-vercel-id", "fly-request-id", "rndr-id"),
    *("x-nf-request-id", "x-railway-request-id", "connect-time", "total-route-time", "x-client-port", "x-real-port"),
)

#: The headers that steer caches and the transport, or that trace a request.
is_neutral_header: Final = matcher((*_OF_CACHES_AND_TRANSPORT, *_OF_TRACERS, *_OF_PROXIES))

#: The headers in which proxies pass on the address of the client.
ADDRESS_HEADERS: Final = frozenset(
    {
        *("forwarded", "x-forwarded-for", "x-original-forwarded-for", "x-real-ip", "x-client-ip", "client-ip"),
        *("true-client-ip", "cf-connecting-ip", "cf-connecting-ipv6", "fastly-client-ip", "fly-client-ip"),
        *("cloudfront-viewer-address", "x-azure-clientip", "x-azure-socketip", "x-envoy-external-address"),
        *("x-vercel-forwarded-for", "do-connecting-ip"),
    }
)

#: The members of `baggage` that tracers add for themselves. Any other may name a tenant or a user.
is_tracers_baggage: Final = matcher(("sentry-*", "_dd.*", "dd.*", "x-datadog-*"))

#: The cookies of analytics scripts, CDNs and load balancers.
is_neutral_cookie: Final = matcher(
    (
        *("_ga", "_ga_*", "_gid", "_gat", "_gat_*", "_gac_*", "_gcl_*", "_dc_gtm_*", "__utm*", "__gads", "__gpi"),
        *("_fbp", "_fbc", "_ttp", "_uetsid", "_uetvid", "_clck", "_clsk", "_hjSession*", "_pk_*", "_ym_*", "_dd_s"),
        *("ajs_anonymous_id", "AMP_*", "mp_*_mixpanel", "ph_*_posthog", "_hp2_*", "ai_session", "ai_user", "dtPC"),
        *("__hstc", "__hssc", "__hssrc", "hubspotutk", "AMCV_*", "AMCVS_*", "s_cc", "s_sq"),
        *("AWSALB", "AWSALBCORS", "AWSALBTG", "AWSALBTGCORS", "__cf_bm", "__cflb", "_cfuvid", "ak_bmsc", "bm_sv"),
    )
)

#: The headers by which clients and authenticating proxies name a user. They count whatever `vary=` says.
is_credential_header: Final = matcher(
    (
        *("cookie", "authorization", "proxy-authorization", "x-authorization", "x-auth-*", "x-session-*"),
        *("api-key", "apikey", "x-api-key", "x-*-api-key", "token", "*-token", "x-tenant", "x-tenant-id"),
        *("x-user", "x-user-id", "x-user-email", "x-username", "remote-user", "x-remote-user"),
        *("x-forwarded-user", "x-forwarded-email"),
        *("*client-cert*", "*clientcert*", "*ssl-client-*", "x-ssl-cert", "x-client-dn", "cf-cert-*"),
        *("x-amzn-oidc-*", "x-goog-authenticated-user-*", "x-ms-client-principal*", "cf-access-*"),
    )
)

#: The entries of a WSGI environ or ASGI scope that are known to be no copy of a header or of the client's address.
is_plain_entry: Final = matcher(
    (
        *("REQUEST_*", "SCRIPT_*", "PATH_INFO", "QUERY_STRING", "RAW_URI", "SERVER_*", "CONTENT_*", "REMOTE_USER"),
        *("type", "asgi", "http_version", "method", "scheme", "server", "*path", "query_string", "extensions"),
        *("app", "router", "route", "endpoint", "path_params", "state", "session", "user", "auth"),
        *("wsgi.*", "werkzeug.request", "flask.*", "starlette.*", "fastapi*", "crdtcache*"),
    )
)
