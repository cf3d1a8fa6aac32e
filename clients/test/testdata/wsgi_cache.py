"""A web application that opens a mirror with a cache file before its server forks the workers."""

import json
import os
from collections.abc import Callable

from watchcast import Client

applied: dict[str, str] = {}


def apply(state: dict[str, str]) -> None:
    global applied
    if "bad" in state.values():
        raise ValueError("a value is bad")
    applied = state


settings = Client(os.environ["NODE_URL"]).mirror("app.>", apply=apply, cache=os.environ["CACHE_FILE"])


def application(request: dict[str, str], respond: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    respond("200 OK", [])
    reply = {"pid": os.getpid(), "values": settings.state(), "stale": settings.stale, "applied": applied}
    return [json.dumps(reply).encode()]
