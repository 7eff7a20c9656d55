"""Prints the page that a visitor gets from a route that is shared by mistake. Its arguments are: FOLDER VISITOR."""

import sys

from fastapi import FastAPI, Request
from fastapi.testclient import TestClient
from starlette.middleware.sessions import SessionMiddleware

from crdtcache import Node
from crdtcache.contrib.responses import cached_response


def application(cache):
    app = FastAPI()
    app.add_middleware(SessionMiddleware, secret_key="the secret of this test")

    @app.post("/visitors/{name}")
    def log_in(name: str, request: Request):
        request.session["name"] = name

    @app.get("/greeting")
    @cached_response(cache, ttl="1h", ignore=["session"])
    def greeting(request: Request):
        return request.scope["session"]["name"]

    return app


if __name__ == "__main__":
    folder, visitor = sys.argv[1:]
    with Node(listen=None, control=False, path=folder) as node:
        browser = TestClient(application(node))
        browser.post(f"/visitors/{visitor}")
        print(browser.get("/greeting").json())
