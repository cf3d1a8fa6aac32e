"""Reads and mirrors a key at a URL whose host name resolves to three loopback addresses, always in the same order."""

import socket
import sys
from typing import Any
from unittest import mock

from watchcast import Client

resolve = socket.getaddrinfo


def loopback(_: str, *arguments: Any) -> list[Any]:
    return [entry for i in (1, 2, 3) for entry in resolve(f"127.0.0.{i}", *arguments)]


with mock.patch("socket.getaddrinfo", loopback):
    client = Client(sys.argv[1])
    before = client.get("app.a").value
    with Client(sys.argv[1]).mirror("app.>") as mirror:
        mirror.wait(client.put("app.a", "2"))
        print(before, mirror["app.a"], flush=True)
