"""Connections to the nodes of a cluster: credentials, failover and retries."""

from __future__ import annotations

import base64
import ssl
import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException, HTTPMessage
from urllib.parse import urlsplit

from .background import Backoff, Signal
from .connection import Connection
from .errors import TRANSIENT, Unavailable, UnknownOutcome, describe, from_response

MAX_IDLE = 8  # connections kept for reuse
MAX_SILENCE = 2.0  # how long a node may be silent before a request moves to the next
BUSY_ATTEMPTS = 3  # before a busy node is left; leaving at once would move a whole fleet, watches included


@dataclass(frozen=True)
class Limits:
    """How long a request is retried."""

    timeout: float
    max_silence: float = MAX_SILENCE
    signal: Signal | None = None
    """Stops the retries. An attempt in flight completes, so that the caller learns of a write that it must undo."""
    backoff: Backoff | None = None
    """Lets the pauses keep growing over a series of failed requests. Its owner resets it."""


class Nodes:
    """Sends everything to one node until it fails, and then to the next."""

    def __init__(
        self, urls: str | Iterable[str], token: str | None, user: str | None, password: str, tls: ssl.SSLContext | None,
    ) -> None:
        self.urls = [url.rstrip("/") for url in ([urls] if isinstance(urls, str) else urls)]
        if not self.urls:
            raise ValueError("the list of URLs is empty; pass one such as http://127.0.0.1:8080")
        for url in self.urls:
            parts = urlsplit(url)
            if parts.username:
                raise ValueError("a URL contains a user; pass the arguments user and password instead")
            if parts.scheme not in ("http", "https") or not parts.hostname or "," in url or parts.port == 0:
                raise ValueError(f"{url!r} is not the URL of a node; pass one such as http://127.0.0.1:8080, or a list")
        self.urls = list(dict.fromkeys(self.urls))
        self.current = self.urls[0]
        self.headers = {}
        if token:
            self.headers["Authorization"] = f"Bearer {token.strip()}"
        elif user:
            self.headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        self._tls = tls
        self._idle: deque[Connection] = deque(maxlen=MAX_IDLE)

    def leave(self, url: str) -> None:
        """Moves on from a node that has failed, unless another thread already has."""
        if self.current == url:
            self.current = self.urls[(self.urls.index(url) + 1) % len(self.urls)]

    def connect(self, url: str, max_silence: float) -> Connection:
        return Connection(url, self._tls, max_silence)

    def request(
        self, method: str, path: str, headers: dict[str, str], body: bytes | None, limits: Limits,
    ) -> tuple[HTTPMessage, bytes]:
        """Retries an idempotent request until a node serves or rejects it, or the timeout has passed.

        It pauses after each round of the nodes, and after each response that says that a node is busy. The silence
        that it tolerates doubles with each round, in case all nodes are slow.
        """
        deadline = time.monotonic() + limits.timeout
        signal, backoff = limits.signal or Signal(), limits.backoff or Backoff()
        maybe_applied, failures, busy = False, 0, 0
        while True:
            signal.check()
            url, connection, status = self.current, None, 0
            max_silence = limits.max_silence * 2**min(failures // len(self.urls), 10)
            try:
                connection = self._take(url, max(0.001, min(max_silence, deadline - time.monotonic())))
                response = connection.request(method, path, self.headers | headers, body)
                status, data = response.status, response.read()
            except (OSError, HTTPException) as e:
                reason = describe(url, e)
                self._idle.clear()  # a firewall that has dropped one idle connection has dropped them all
                if connection:
                    connection.disconnect()
                    maybe_applied = True
            else:
                if not response.will_close:
                    self._idle.append(connection)
                if status == 200:
                    return response.headers, data
                error = from_response(url, status, data)
                if not isinstance(error, TRANSIENT):
                    raise error
                reason = str(error)
                maybe_applied |= isinstance(error, UnknownOutcome)
            busy = busy + 1 if status == 429 else 0
            if busy % BUSY_ATTEMPTS == 0:
                self.leave(url)
                failures += 1
            if busy or failures % len(self.urls) == 0:
                backoff.fail()
                signal.wait(min(backoff.remaining, deadline - time.monotonic()))
            if time.monotonic() >= deadline:
                break
        if maybe_applied and method != "GET":
            raise UnknownOutcome(f"no node confirmed the write within {limits.timeout:g} s; read to find out: {reason}")
        raise Unavailable(f"no node served the request within {limits.timeout:g} s: {reason}")

    def _take(self, url: str, max_silence: float) -> Connection:
        with suppress(IndexError):
            while True:
                connection = self._idle.pop()
                if connection.url == url and connection.reusable():
                    connection.max_silence = max_silence
                    return connection
                connection.disconnect()
        return self.connect(url, max_silence)
