"""A live copy of keys in memory."""

from __future__ import annotations

import logging
import os
import ssl
import threading
import weakref
from collections.abc import Iterable, Iterator
from typing import Any

from .encoding import decode
from .errors import Error, Unavailable
from .nodes import Nodes
from .watch import Update, Watch

log = logging.getLogger("watchcast")

# Guards the state of all mirrors. A fork waits for it, so that the child never inherits half an update.
_guard = threading.RLock()
_open: weakref.WeakSet[Mirror] = weakref.WeakSet()


class Mirror:
    """The keys that match a pattern, kept current by a thread.

    A mirror moves from one state of the store to a later one, so it never shows part of a batch. It adopts the keys
    of another cluster, unless that lacks most of them: a node may have been started with the wrong data directory.
    After a fork it follows the changes in both processes.
    """

    revision = 0
    """The mirror contains all changes up to this revision."""

    stale = ""
    """Why the mirror may be out of date, or "" while it is current."""

    def __init__(
        self,
        urls: str | Iterable[str] | Nodes,
        match: str = ">",
        *,
        token: str | None = None,
        user: str | None = None,
        password: str = "",
        tls: ssl.SSLContext | None = None,
        timeout: float | None = 30.0,
        typed: bool = False,
    ) -> None:
        """Opens a mirror without a Client, and returns when it is complete. The arguments are those of Client.

        Raises ConnectionError if a node rejects the watch, and TimeoutError after timeout.
        """
        self._nodes = urls if isinstance(urls, Nodes) else Nodes(urls, token, user, password, tls)
        self._match, self._typed = match, typed
        self._values: dict[str, bytes] = {}
        self._cluster = ""  # that the values came from
        self._unseen: dict[object, set[str]] = {}  # for each iterator of changes
        self._logged: set[str] = set()  # warnings since the mirror was last current
        self._rejected: Error | None = None
        self._closed = False
        try:
            with _guard:
                self._start()
                if not self._changed.wait_for(lambda: self.revision or self._rejected, timeout):
                    reason = self.stale or "values are still arriving"
                    raise Unavailable(f"{match} is not complete after {timeout} s: {reason}")
            if self._rejected and isinstance(urls, Nodes):
                raise self._rejected
            if self._rejected:
                raise ConnectionError(str(self._rejected)) from self._rejected
        except BaseException:
            self.close()
            raise

    def __getitem__(self, key: str) -> Any:
        with _guard:
            data = self._values[key]
        return decode(data, self._typed)

    def __contains__(self, key: str) -> bool:
        with _guard:
            return key in self._values

    def __iter__(self) -> Iterator[str]:
        with _guard:
            return iter(list(self._values))

    def get(self, key: str, default: Any = None) -> Any:
        try:
            return self[key]
        except KeyError:
            return default

    def state(self) -> dict[str, Any]:
        """Returns all keys and values at one revision, for reads that belong together."""
        with _guard:
            values = self._values.copy()
        return {key: decode(data, self._typed) for key, data in values.items()}

    def changes(self) -> Iterator[set[str]]:
        """Yields all keys, and then those that have changed or were deleted since, until the mirror is closed.

        A slow loop receives the changes of several revisions together.
        """
        me = object()
        with _guard:
            self._unseen[me] = set()
            keys = set(self._values)
        try:
            while not self._closed:
                yield keys
                with _guard:
                    self._changed.wait_for(lambda: self._unseen[me] or self._closed)
                    keys, self._unseen[me] = self._unseen[me], set()
        finally:
            del self._unseen[me]  # without the guard, because the garbage collector may run this

    def close(self) -> None:
        """Disconnects. The values remain readable."""
        with _guard:
            self._closed, self.stale = True, "closed"
            _open.discard(self)
            self._watch.close()
            self._changed.notify_all()

    def __enter__(self) -> Mirror:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self) -> None:
        self._changed = threading.Condition(_guard)
        self._watch = Watch(self._nodes, self._match)
        _open.add(self)
        threading.Thread(target=self._run, name="watchcast-mirror", daemon=True).start()

    def _run(self) -> None:
        try:
            self._watch.run(self._apply, self._warn, established=self.revision > 0)
        except Error as e:
            with _guard:
                self._rejected = e
                self._changed.notify_all()

    def _warn(self, reason: str) -> None:
        with _guard:
            if self._closed:
                return
            self.stale = reason
            if reason not in self._logged and len(self._logged) < 10:
                self._logged.add(reason)
                log.warning("perhaps out of date: %s", reason)

    def _apply(self, update: Update) -> None:
        with _guard:
            if self._closed:
                return
            changes = update.changes
            if update.complete:
                missing = self._values.keys() - changes.keys()
                if update.cluster != self._cluster and len(missing) > len(changes):
                    raise ConnectionError("the node belongs to another cluster, which lacks many of the keys")
                changes = dict.fromkeys(missing) | changes
            changed = {key for key, data in changes.items() if data != self._values.get(key)}
            for key in changed:
                if (data := changes[key]) is None:
                    del self._values[key]
                else:
                    self._values[key] = data
            for keys in list(self._unseen.values()):
                keys |= changed
            self._cluster, self.revision = update.cluster, update.revision
            if update.stale:
                self._warn(update.stale)
            else:
                self.stale = ""
                if self._logged:
                    self._logged.clear()
                    log.warning("current again")
            self._changed.notify_all()


def _restart_in_child() -> None:
    """Replaces the threads that a fork has left behind, and the connections that belong to the parent."""
    for mirror in list(_open):
        mirror.stale = "the process was forked, and has not reconnected yet"
        mirror._start()
    _guard.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_guard.acquire, after_in_parent=_guard.release, after_in_child=_restart_in_child)
