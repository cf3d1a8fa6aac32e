"""A web application that opens a mirror and holds a key when it is imported, before its server forks the workers."""

import json
import os
from collections.abc import Callable

from watchcast import Client

client = Client(os.environ["NODE_URL"])
settings = client.mirror("app.>")
hold = client.hold("svc.web", "up", ttl=600)


def application(request: dict[str, str], respond: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    if request["PATH_INFO"] == "/release":
        hold.release()
    respond("200 OK", [])
    return [json.dumps({"pid": os.getpid(), "values": settings.state(), "stale": settings.stale}).encode()]
