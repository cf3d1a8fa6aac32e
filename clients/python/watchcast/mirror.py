"""A live copy of keys in memory."""

from __future__ import annotations

import inspect
import math
import os
import ssl
import threading
import time
from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from .background import Signal, deadline_after, log, spawn
from .encoding import bytes_of, check_pattern, decode, key_of
from .errors import Error, Unavailable
from .nodes import Nodes
from .report import CLOSE_TIMEOUT, Reporter, check_prefix, checksum
from .stream import Stream, Update

RELOAD_TIMEOUT = 2.0  # how long the first reads after a fork wait for the current values
FIRST_REFRESH = 0.2  # how long wait expects a change to the mirror's keys before it asks for the node's revision
FIRST_RETRY, MAX_RETRY = 0.25, 30.0  # pauses before a rejected state is applied again
MIN_REFUSALS = 3  # attempts to find the mirror's own cluster before it follows one that lacks most of the keys

_adopting: dict[int, threading.RLock] = {}  # by process ID, because an inherited lock may be held forever

Apply = Callable[[dict[str, Any]], object]


@dataclass(frozen=True)
class Consumer:
    """The arguments of Client.mirror that say who applies each state, and where that is reported."""

    apply: Apply | None
    report: str | None
    name: str


class BaseMirror(Mapping[str, Any]):
    """What Mirror and AsyncMirror share: the keys that match a pattern, kept current by a thread.

    A mirror moves from one state of the store to a later one, so it never shows part of a batch. It adopts the keys
    of another cluster. While that lacks most of them, the mirror also keeps its own and is stale, because a node may
    have been started with the wrong data directory.

    The thread and its connection belong to one process. A forked child starts its own when it first uses the mirror,
    because servers such as uWSGI fork without running Python's hooks.
    """

    def __init__(
        self, nodes: Nodes, match: str, typed: bool, timeout: float | None, wait: bool, consumer: Consumer,
    ) -> None:
        check_pattern(match)
        if consumer.report is not None:
            check_prefix(consumer.report, match)
        self._consumer = consumer
        self._nodes, self._match, self._typed, self._timeout = nodes, match, typed, timeout
        self._values: dict[str, tuple[bytes, int]] = {}  # with the checksum of each write
        self._sum = 0  # of the checksums
        self._uncommitted: dict[str, tuple[bytes, int] | None] = {}  # lets a child finish the parent's last update
        self._revision = 0
        self._cluster = ""  # that the values came from
        self._kept: set[str] = set()  # keys from that cluster, while the mirror follows one that lacks them
        self._refusals = 0
        self._unseen: dict[object, set[str]] = {}  # for each iterator of changes
        self._rejected: Error | None = None
        self._closed = False
        self._reloading_until = 0.0
        self._start(persistent=not wait)

    @property
    def revision(self) -> int:
        """The mirror contains all changes up to this revision. It is 0 until the first values have arrived."""
        with self._guard():
            return self._revision

    @property
    def stale(self) -> str:
        """Why the mirror may be out of date, or "" while it is current."""
        self._guard()
        return "closed" if self._closed else self._stream.stale

    def __getitem__(self, key: str) -> Any:
        with self._guard():
            data, _ = self._values[key]
        return decode(data, self._typed)

    def __contains__(self, key: object) -> bool:
        with self._guard():
            return key in self._values

    def __iter__(self) -> Iterator[str]:
        with self._guard():
            return iter(list(self._values))

    def __len__(self) -> int:
        with self._guard():
            return len(self._values)

    def items(self) -> ItemsView[str, Any]:
        return self.state().items()

    def values(self) -> ValuesView[Any]:
        return self.state().values()

    def state(self) -> dict[str, Any]:
        """Returns all keys and values at one revision, for reads that belong together."""
        with self._guard():
            values = self._values.copy()
        return {key: decode(data, self._typed) for key, (data, _) in values.items()}

    # A mirror is also a handle, which programs test with "if mirror:" and keep in sets.

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return self is other if isinstance(other, BaseMirror) else super().__eq__(other)

    __hash__ = object.__hash__

    def _start(self, persistent: bool) -> None:
        self._changed, stop = threading.Condition(), Signal()
        self._stream = Stream(self._nodes, self._match, stop)
        self._stream.persistent = persistent
        self._applied, self._applied_revision = "", 0  # the last state that the consumer has accepted or rejected
        self._reporter = None
        if self._consumer.report and not self._closed:
            self._reporter = Reporter(self._nodes, self._consumer.report, self._consumer.name, self._match, stop)
        self._stop = stop  # last, because it marks the mirror as this process's
        if not self._closed:
            spawn(self._run, self._stream, stop, self._changed)
            if self._has_consumer():
                spawn(self._consume, stop, self._reporter)

    def _guard(self) -> threading.Condition:
        """Returns the lock for the mirror's state. After a fork it first restarts the mirror in this process."""
        if self._stop.inherited:
            with _adopting.setdefault(os.getpid(), threading.RLock()):
                if self._stop.inherited:
                    self._commit()
                    self._reloading_until = time.monotonic() + RELOAD_TIMEOUT
                    self._start(persistent=True)
        if self._reloading_until:
            with self._changed:
                self._changed.wait_for(
                    lambda: self._closed or self._stream.position or self._stream.failures >= self._nodes.size,
                    self._reloading_until - time.monotonic(),
                )
            self._reloading_until = 0
        return self._changed

    def _run(self, stream: Stream, stop: Signal, changed: threading.Condition) -> None:
        try:
            while not stop.fired:
                stream.step(self._apply)
                with changed:
                    changed.notify_all()
        except Error as e:
            self._rejected = e
        finally:
            stream.disconnect()
            with changed:
                changed.notify_all()

    def _apply(self, update: Update) -> None:
        changes = {
            key_of(change): None if (data := bytes_of(change)) is None else (data, checksum(change))
            for change in update.changes
        }
        with self._changed:
            if self._closed:
                return
            changes |= dict.fromkeys(self._obsolete(update, changes))
            changed = {key for key, new in changes.items() if _data(new) != _data(self._values.get(key))}
            for keys in list(self._unseen.values()):
                keys |= changed
            self._uncommitted = changes
            self._commit()
            if update.complete:  # a fork may have interrupted the running sum
                self._sum = sum(part for _, part in self._values.values())
            if update.revision < self._revision:  # another cluster's
                self._applied_revision = 0
            self._revision = update.revision

    def _obsolete(self, update: Update, changes: Mapping[str, object]) -> set[str]:
        """Returns the keys that an update deletes without listing them."""
        if update.complete:
            missing, present = self._values.keys() - changes.keys(), len(changes)
        elif self._kept:
            missing = self._kept - changes.keys()
            added = sum(bool(new) - (key in self._values) for key, new in changes.items())
            present = len(self._values) + added - len(missing)
        else:
            return set()
        if update.cluster == self._cluster or len(missing) <= present:
            self._cluster, self._kept, self._refusals = update.cluster, set(), 0
            return missing
        update.doubt = "the node belongs to another cluster, which lacks many of the keys"
        if self._refusals < max(MIN_REFUSALS, self._nodes.size):
            self._refusals += 1
            raise ConnectionError(update.doubt)
        self._kept = missing
        return set()

    def _commit(self) -> None:
        for key, new in self._uncommitted.items():
            self._sum -= self._values.get(key, (b"", 0))[1]
            if new:
                self._values[key] = new
                self._sum += new[1]
            else:
                self._values.pop(key, None)
        self._uncommitted = {}

    def _digest(self) -> str:
        return f"{len(self._values)}-{self._sum % 2**32:08x}"

    def _has_consumer(self) -> bool:
        return bool(self._consumer.apply or self._consumer.report)

    def _consumed(self, revision: int) -> bool:
        """Reports whether the consumer is done with a revision that the mirror has reached."""
        return not self._has_consumer() or self._applied == self._digest() or self._applied_revision >= max(revision, 1)

    def _consume(self, stop: Signal, reporter: Reporter | None) -> None:
        """Passes the newest state to the application, and only then reports it, so a report is never ahead."""
        apply, previous, rejection = self._consumer.apply, None, None
        retry_at, pause = math.inf, FIRST_RETRY
        while True:
            self._await(lambda: self._stream.position and self._applied != self._digest(), retry_at, stop)
            if self._closed or stop.fired:
                return
            with self._changed:
                digest, revision = self._digest(), self._revision
                values = {key: data for key, (data, _) in self._values.items()} if apply else {}
            is_new = values != previous  # a put of the same value changes only the digest
            if apply and (is_new or time.monotonic() >= retry_at):
                error, logged = _call(apply, values, self._typed), None if is_new else rejection
                previous, rejection = values, None if error is None else _reason(error)
                if rejection is not None and rejection != logged:
                    log.warning("rejected revision %d of %s: %s", revision, self._match, rejection, exc_info=error)
                elif rejection is None and logged is not None:
                    log.warning("applied revision %d of %s after a retry", revision, self._match)
                pause = FIRST_RETRY if is_new else min(2 * pause, MAX_RETRY)
                retry_at = math.inf if rejection is None else time.monotonic() + pause
            stop.check()
            if reporter:
                reporter.send(digest, revision, rejection)
            self._applied, self._applied_revision = digest, revision
            self._wake()

    def _wake(self) -> None:
        with self._guard():
            self._changed.notify_all()

    def _await(self, ready: Callable[[], object], deadline: float = math.inf, signal: Signal | None = None) -> bool:
        """Waits for a condition on the state. Returns False at the deadline, or if the mirror is closed."""
        with (signal or Signal()).calls(self._wake):
            while True:
                with (changed := self._guard()):
                    if self._closed or ready() or time.monotonic() >= deadline:
                        return not self._closed and bool(ready())
                    if signal:
                        signal.check()
                    changed.wait(min(deadline - time.monotonic(), threading.TIMEOUT_MAX))

    def _open(self, signal: Signal | None = None) -> None:
        """Waits until the first values are applied, and closes the mirror if they do not arrive."""
        deadline = deadline_after(self._timeout)
        try:
            if not self._await(lambda: self._stream.persistent or self._rejected, deadline, signal):
                raise Unavailable(f"{self._match} is not complete after {self._timeout} s: {self.stale}")
            if self._rejected:
                raise self._rejected
            self._await(lambda: self._consumed(0), signal=signal)
        except BaseException:
            self._close()
            raise

    def _wait(self, revision: int, timeout: float | None, signal: Signal | None = None) -> None:
        def reached() -> bool:
            return self._revision >= revision and not self._stream.stale and self._consumed(revision)

        deadline, pause = deadline_after(self._timeout if timeout is None else timeout), FIRST_REFRESH
        while not self._await(reached, min(deadline, time.monotonic() + pause), signal):
            if self._closed or time.monotonic() >= deadline:
                reason = self.stale or f"it is at revision {self._revision}"
                raise Unavailable(f"the mirror of {self._match} has not reached revision {revision}: {reason}")
            if self._revision < revision:
                self._stream.refresh()
            pause *= 2

    @contextmanager
    def _subscribe(self) -> Iterator[_Changes]:
        changes = _Changes(self)
        self._unseen[changes] = changes.keys
        try:
            yield changes
        finally:
            del self._unseen[changes]  # without the guard, because the garbage collector may run this

    def _close(self) -> None:
        self._closed = True
        self._stop.fire()
        self._wake()
        if self._reporter:
            self._reporter.join(CLOSE_TIMEOUT)


class _Changes:
    """The keys that one iterator of changes has not yielded yet."""

    def __init__(self, mirror: BaseMirror) -> None:
        self.keys: set[str] = set()
        self._mirror, self._first = mirror, True

    def next(self, signal: Signal | None = None) -> set[str] | None:
        """Waits for changed keys. Returns None if the mirror is closed."""
        mirror = self._mirror
        if not mirror._await(lambda: mirror._revision if self._first else self.keys, signal=signal):
            return None
        with mirror._guard():
            keys = set(mirror._values if self._first else self.keys)
            self.keys.clear()
            self._first = False
        return keys


class Mirror(BaseMirror):
    """A read-only mapping of the keys that match a pattern, kept current until it is closed."""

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
        wait: bool = True,
        apply: Apply | None = None,
        report: str | None = None,
        name: str = "",
    ) -> None:
        """Opens a mirror without a Client. The arguments are those of Client and Client.mirror.

        Raises ConnectionError if a node rejects the watch, and TimeoutError after timeout.
        """
        nodes = urls if isinstance(urls, Nodes) else Nodes(urls, token, user, password, tls)
        super().__init__(nodes, match, typed, timeout, wait, Consumer(apply, report, name))
        try:
            if wait:
                self._open()
        except Error as e:
            if nodes is urls or isinstance(e, Unavailable):
                raise
            raise ConnectionError(str(e)) from e

    def wait(self, revision: int = 0, timeout: float | None = None) -> None:
        """Waits until the mirror is current and includes a revision, and apply has returned for that state.

        Raises Unavailable after timeout, which is the client's by default.
        """
        self._wait(revision, timeout)

    def changes(self) -> Iterator[set[str]]:
        """Yields all keys, and then those that have changed or were deleted since, until the mirror is closed.

        A slow loop receives the changes of several revisions together.
        """
        with self._subscribe() as changes:
            while (keys := changes.next()) is not None:
                yield keys

    def close(self) -> None:
        """Disconnects, and deletes the report. The values remain readable."""
        self._close()

    def __enter__(self) -> Mirror:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _call(apply: Apply, values: dict[str, bytes], typed: bool) -> BaseException | None:
    """Passes a state to the application. Returns the error if it rejects the state."""
    try:
        if inspect.isawaitable(apply({key: decode(data, typed) for key, data in values.items()})):
            return TypeError("apply returned an awaitable, which only AsyncClient awaits")
    except (Exception, SystemExit) as e:
        return e
    return None


def _reason(error: BaseException) -> str:
    return repr(error) if isinstance(error, (KeyError, SystemExit)) or not str(error) else str(error)


def _data(stored: tuple[bytes, int] | None) -> bytes | None:
    return stored[0] if stored else None
