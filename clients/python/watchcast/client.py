"""The entry point of the package."""

from __future__ import annotations

import getpass
import os
import socket
import ssl
import sys
from collections.abc import Iterable, Sequence
from typing import Any

from .background import Signal
from .cache import Path
from .lease import Hold, Lock, OnLost
from .mirror import Apply, Consumer, Mirror
from .nodes import Limits, Nodes
from .sealed import OpenSealed
from .store import Store
from .values import encode
from .watch import Feed, Watch

_VERSION = "0.23.0"
MAX_TIMEOUT = 240  # nodes deduplicate retries for five minutes
MAX_AUTHOR = 128  # bytes


class Client(Store):
    """Reads, writes, watches, mirrors and locks keys. It connects on first use, and needs no closing."""

    def __init__(
        self,
        urls: str | Iterable[str] = "http://127.0.0.1:8080",
        *,
        token: str | None = None,
        user: str | None = None,
        password: str = "",
        tls: ssl.SSLContext | None = None,
        timeout: float = 30.0,
        typed: bool = False,
        author: str | None = None,
    ) -> None:
        """Pass the URLs of all nodes for failover, and a token or a user and password if the nodes require one.

        tls is for a custom CA or a client certificate. timeout limits each request, with its retries. With typed,
        values are read as their stored type says, and written with theirs. author appears in the history unless a user
        is logged in, and is login@host by default. It also replaces the program's name in the output of watchcast
        clients.
        """
        if not 0 < timeout <= MAX_TIMEOUT:
            raise ValueError(f"the timeout is {timeout} s; pass more than 0 and at most {MAX_TIMEOUT}")
        super().__init__(Nodes(urls, token, user, password, tls), typed, Limits(timeout))
        if author != "":
            self._nodes.headers["User-Agent"] = _client_name(author).encode().decode("latin-1")
        if author := _local_author() if author is None else author:
            if not author.isprintable() or len(author.encode()) > MAX_AUTHOR:
                raise ValueError(f"the author is {author!r}; pass up to {MAX_AUTHOR} bytes of printable text")
            self._nodes.headers["Watch-Author"] = author.encode().decode("latin-1")  # http.client sends Latin-1

    def watch(
        self, match: str = ">", *, initial: bool = False, after: int | str | None = None, stale_events: bool = False,
        prev: bool = False,
    ) -> Watch:
        """Returns an iterator over every change to the keys that match a pattern, from now on or after a position.

        With initial it yields the current values first, and again after each reset. With stale_events it also yields
        stale when it loses contact with the cluster, and fresh when it has caught up. With prev, each change
        includes the value that it replaces.
        """
        feed = Feed(self._nodes, match, self._typed, initial=initial, after=after, stale_events=stale_events, prev=prev)
        return Watch(feed, self._limits)

    def mirror(
        self, match: str | Sequence[str] = ">", *, wait: bool = True, apply: Apply | None = None,
        report: str | None = None, name: str = "", cache: Path | None = None, open_sealed: OpenSealed | None = None,
    ) -> Mirror:
        """Returns a live copy of the keys that match a pattern, once it is complete.

        With a list of patterns, the keys lack their prefixes, and a later pattern overrides an earlier one.

        With wait=False it returns immediately, and the mirror is empty and stale until a node has sent the keys.

        apply receives the first state and then the newest after each change, in another thread, and raises an
        exception to reject one, which is then retried with growing pauses. The mirror shows the last accepted state,
        and is empty until there is one. With report, the outcome is kept in a key under that prefix for watchcast
        rollout, which lists this process by name, or by its host's name.

        With cache, the mirror keeps the accepted state in that file. It starts from the file, and is stale, if no node
        responds within 3 s or apply rejects the first state.

        open_sealed receives a stored key and its sealed value, and returns the clear text for apply and reads. A state
        is rejected if it raises an exception, or if there is a sealed value and apply, but no open_sealed.
        """
        consumer = Consumer(apply, report, name, cache, open_sealed)
        mirror = Mirror(self._nodes, match, self._typed, self._limits.timeout, wait, consumer)
        mirror._open(wait)
        return mirror

    def hold(self, key: str, value: Any, *, ttl: float = 15.0, on_lost: OnLost | None = None) -> Hold:
        """Puts a key and keeps it until it is released. If this process dies, the key expires after ttl.

        A key that is deleted or expires is put again, however long the cluster is down, full or rejects the user.
        If another client overwrites it, the hold ends and calls on_lost with Conflict. An existing key is replaced
        only if it has a TTL. If a recovery brings back an earlier copy, the key is put again once that has expired.
        """
        return Hold(self._nodes, key, encode(value, self._typed), ttl, self._limits, on_lost)

    def lock(
        self, name: str, *, ttl: float = 15.0, timeout: float | None = None, value: Any = b"",
        on_lost: OnLost | None = None,
    ) -> Lock:
        """Waits for a lock, also through outages. Contenders acquire it in order of arrival.

        After timeout it raises LockHeld, or Unavailable if no node responds; 0 tries once. If this process dies, the
        lock is free after ttl. value is stored in the contender's key, for example an address in an election. on_lost
        runs in another thread.
        """
        signal = self._limits.signal or Signal()
        return Lock._acquire(self._nodes, name, encode(value, self._typed), ttl, timeout, on_lost, signal)


def _client_name(author: str | None) -> str:
    """Returns the name under which watchcast clients lists this process."""
    directory, program = os.path.split(sys.argv[0] if getattr(sys, "argv", None) else "")
    if program == "__main__.py":  # python -m PACKAGE
        program = os.path.basename(directory)
    if program in ("", "-", "-c", "-m"):
        program = "python"
    return "".join(filter(str.isprintable, f"{author or program} on {socket.gethostname()} ({_VERSION})")).strip()


def _local_author() -> str:
    try:
        author = f"{getpass.getuser()}@{socket.gethostname()}"
    except (KeyError, OSError, ImportError):  # the user has no name, as in many containers
        author = socket.gethostname()
    return "".join(filter(str.isprintable, author)).encode()[:MAX_AUTHOR].decode(errors="ignore")
