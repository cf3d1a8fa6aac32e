"""Connections to the nodes of a cluster: credentials, failover and retries."""

from __future__ import annotations

import base64
import itertools
import os
import random
import ssl
import time
import weakref
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPMessage, HTTPSConnection
from urllib.parse import urlsplit

from .errors import Unavailable, UnknownOutcome, from_response

MAX_IDLE = 8  # connections kept for reuse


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
        self._idle: deque[tuple[int, str, HTTPConnection]] = deque()  # by process, because a fork must not share them
        weakref.finalize(self, _close_all, self._idle)

    def leave(self, url: str) -> None:
        """Moves on from a node that has failed, unless another thread already has."""
        if self.current == url:
            self.current = self.urls[(self.urls.index(url) + 1) % len(self.urls)]

    def connect(self, url: str, timeout: float) -> HTTPConnection:
        to = urlsplit(url)
        connection = HTTPConnection(to.netloc, timeout=timeout)
        if to.scheme == "https":
            connection = HTTPSConnection(to.netloc, timeout=timeout, context=self._tls)
        connection.connect()
        return connection

    def request(
        self, method: str, path: str, headers: dict[str, str], body: bytes | None, timeout: float, patience: float,
    ) -> tuple[HTTPMessage, bytes]:
        """Retries an idempotent request until a node serves or rejects it, for up to timeout.

        An attempt fails after patience without progress. That doubles with each round, in case all nodes are slow.
        """
        deadline = time.monotonic() + timeout
        maybe_applied = False
        for attempt in itertools.count(1):
            url, connection = self.current, None
            rounds = min((attempt - 1) // len(self.urls), 10)
            try:
                connection = self._take(url, max(0.001, min(patience * 2**rounds, deadline - time.monotonic())))
                connection.request(method, urlsplit(url).path + path, body, self.headers | headers)
                response = connection.getresponse()
                data = response.read()
            except (OSError, HTTPException) as e:
                reason = f"{url}: {str(e) or type(e).__name__}"
                if connection:
                    connection.close()
                    maybe_applied = True
            else:
                self._keep(url, connection)
                if response.status == 200:
                    return response.headers, data
                error = from_response(url, response.status, data)
                if not isinstance(error, (Unavailable, UnknownOutcome)):
                    raise error
                reason = str(error)
                maybe_applied |= isinstance(error, UnknownOutcome)
            self.leave(url)
            if attempt % len(self.urls) == 0:
                time.sleep(max(0, min(jitter(min(0.05 * 2**rounds, patience / 2)), deadline - time.monotonic())))
            if time.monotonic() >= deadline:
                break
        if maybe_applied and method != "GET":
            raise UnknownOutcome(f"no node confirmed the write within {timeout:g} s; read to find out: {reason}")
        raise Unavailable(f"no node served the request within {timeout:g} s: {reason}")

    def _take(self, url: str, timeout: float) -> HTTPConnection:
        with suppress(IndexError):
            while True:
                pid, to, connection = self._idle.pop()
                if (pid, to) == (os.getpid(), url) and connection.sock:
                    connection.sock.settimeout(timeout)
                    return connection
                connection.close()
        return self.connect(url, timeout)

    def _keep(self, url: str, connection: HTTPConnection) -> None:
        if len(self._idle) < MAX_IDLE:
            self._idle.append((os.getpid(), url, connection))
        else:
            connection.close()


def _close_all(idle: deque[tuple[int, str, HTTPConnection]]) -> None:
    while idle:
        idle.pop()[2].close()


def jitter(pause: float) -> float:
    """Spreads the retries of many clients."""
    return pause * random.uniform(0.5, 1)
