"""Starts a read in the event loop, because the way through a thread takes longer than a nearby node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPMessage
from typing import TypeVar

from .connection import BUFFER_SIZE, Connection

PATIENCE = 0.05  # after this, a thread takes over, whose cost then hardly matters

T = TypeVar("T")


async def receive(connection: Connection, parse: Callable[[HTTPMessage, bytes], T]) -> T | None:
    """Returns the result of a request if that succeeds promptly and arrives in one piece. It never blocks the loop.

    Otherwise it leaves the whole response in the connection for Nodes.request, which alone deals with failures.
    """
    with suppress(NotImplementedError):  # by the default loop on Windows
        await _await_data(connection.fileno())
    with suppress(OSError, ValueError), connection.without_waiting():
        connection.unread = connection.read(BUFFER_SIZE) or b""
        result = parse(*_split(connection.unread))
        connection.unread = b""
        return result
    return None


async def _await_data(descriptor: int) -> None:
    loop = asyncio.get_running_loop()
    ready = loop.create_future()

    def wake() -> None:
        if not ready.done():
            ready.set_result(None)

    loop.add_reader(descriptor, wake)
    timer = loop.call_later(PATIENCE, wake)
    try:
        await ready
    finally:
        timer.cancel()
        loop.remove_reader(descriptor)


def _split(response: bytes) -> tuple[HTTPMessage, bytes]:
    """Raises ValueError unless a response is a complete success, after which the connection stays open."""
    head, body = response.split(b"\r\n\r\n", 1)
    status, *lines = head.decode("latin-1").split("\r\n")
    headers = HTTPMessage()
    for line in lines:
        headers.set_raw(*line.partition(": ")[::2])
    is_last = "close" in headers.get("Connection", "").lower()
    if not status.startswith("HTTP/1.1 200 ") or headers["Content-Length"] != str(len(body)) or is_last:
        raise ValueError
    return headers, body
