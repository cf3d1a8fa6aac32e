"""Resumes a watch at a host name that resolves to three loopback addresses, and prints the first event's op."""

import socket
import sys
from typing import Any
from unittest import mock

from watchcast import Client

resolve = socket.getaddrinfo


def loopback(_: str, *arguments: Any) -> list[Any]:
    return [entry for i in (1, 2, 3) for entry in resolve(f"127.0.0.{i}", *arguments)]


with mock.patch("socket.getaddrinfo", loopback), Client(sys.argv[1]).watch("app.>", after=sys.argv[2]) as watch:
    print(next(watch).op, flush=True)
