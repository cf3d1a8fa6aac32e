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
from dataclasses import dataclass, replace
from typing import Any

from .background import Signal, deadline_after, log, spawn
from .cache import SAVE_TIMEOUT, Cache, Path, Snapshot, Stored, resolve
from .encoding import bytes_of, check_pattern, decode, key_of
from .errors import Error, Unavailable
from .nodes import Nodes
from .report import CLOSE_TIMEOUT, Reporter, check_prefix, checksum
from .stream import Stream, Update

RELOAD_TIMEOUT = 2.0  # how long the first reads after a fork wait for the current values
FIRST_REFRESH = 0.2  # how long wait expects a change to the mirror's keys before it asks for the node's revision
FIRST_RETRY, MAX_RETRY = 0.25, 30.0  # pauses before a rejected state is applied again
MIN_REFUSALS = 3  # attempts to find the mirror's own cluster before it follows one that lacks most of the keys
PATIENCE = 3.0  # how long a mirror waits for a node before it starts from its cache file
NODE_PATIENCE = 1.0  # its share for a silent node, so that the others get a turn; also a forked child's patience

_adopting: dict[int, threading.RLock] = {}  # by process ID, because an inherited lock may be held forever

Apply = Callable[[dict[str, Any]], object]


@dataclass(frozen=True)
class Consumer:
    """The arguments of Client.mirror that say who applies each state, and where that is reported and saved."""

    apply: Apply | None
    report: str | None
    name: str
    cache: Path | None


class BaseMirror(Mapping[str, Any]):
    """What Mirror and AsyncMirror share: the keys that match a pattern, kept current by a thread.

    A mirror moves from one state of the store to a later one, so it never shows part of a batch. It adopts the keys
    of another cluster. While that lacks most of them, the mirror also keeps its own and is stale, because a node may
    have been started with the wrong data directory.

    With a cache file, reads show the last state that the application has accepted, while the values follow the
    cluster. The values start as the file's, so that a node's keys are compared with those as they are with any others.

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
        self._path = None if consumer.cache is None else resolve(consumer.cache)
        self._nodes, self._match, self._typed, self._timeout = nodes, match, typed, timeout
        self._values: dict[str, Stored] = {}
        self._sum = 0  # of the checksums
        self._uncommitted: dict[str, Stored | None] = {}  # lets a child finish the parent's last update
        self._revision = 0
        self._cluster = ""  # that the values came from, if it is known
        self._kept: set[str] = set()  # keys from that cluster, while the mirror follows one that lacks them
        self._refusals = 0
        self._confirmed = 0.0  # see Snapshot
        self._shown = Snapshot({}) if self._path else None  # what reads return instead of the values
        self._accepted = False  # the application has accepted that state
        self._behind = "values are still arriving" if self._path else ""  # why it is not the cluster's
        self._unseen: dict[object, set[str]] = {}  # for each iterator of changes
        self._rejected: Error | None = None
        self._closed = False
        self._reloading_until = 0.0
        self._start(not wait, (math.inf if timeout is None else timeout) if wait else 0)

    @property
    def revision(self) -> int:
        """The mirror contains all changes up to this revision. It is 0 until the first values have arrived."""
        with self._guard():
            return self._visible_revision()

    @property
    def stale(self) -> str:
        """Why the mirror may be out of date, or "" while it is current."""
        self._guard()
        return "closed" if self._closed else self._stream.stale or self._behind

    def __getitem__(self, key: str) -> Any:
        with self._guard():
            data = self._visible()[key].data
        return decode(data, self._typed)

    def __contains__(self, key: object) -> bool:
        with self._guard():
            return key in self._visible()

    def __iter__(self) -> Iterator[str]:
        with self._guard():
            return iter(list(self._visible()))

    def __len__(self) -> int:
        with self._guard():
            return len(self._visible())

    def items(self) -> ItemsView[str, Any]:
        return self.state().items()

    def values(self) -> ValuesView[Any]:
        return self.state().values()

    def state(self) -> dict[str, Any]:
        """Returns all keys and values at one revision, for reads that belong together."""
        with self._guard():
            values = self._visible().copy()
        return {key: decode(stored.data, self._typed) for key, stored in values.items()}

    # A mirror is also a handle, which programs test with "if mirror:" and keep in sets.

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return self is other if isinstance(other, BaseMirror) else super().__eq__(other)

    __hash__ = object.__hash__

    def _visible(self) -> dict[str, Stored]:
        return self._shown.values if self._shown else self._values

    def _visible_revision(self) -> int:
        return self._shown.revision if self._shown else self._revision

    def _start(self, persistent: bool, patience: float) -> None:
        """Starts the mirror in this process. After patience at the latest, it falls back on the cache file."""
        self._changed, stop = threading.Condition(), Signal()
        self._started, self._patience = time.monotonic(), patience
        self._cache = Cache(self._path, self._match) if self._path and not self._closed else None
        self._fallback = self._cache and self._adopt(self._cache.load())  # until it is used or no longer needed
        self._outage = "no node responds" if patience else "not waiting for a node"
        self._consumer_thread, self._consumer_done = 0, Signal()
        self._stream = (
            Stream(self._nodes, self._match, stop, max_silence=NODE_PATIENCE) if self._fallback
            else Stream(self._nodes, self._match, stop)
        )
        self._stream.persistent = persistent
        self._applied, self._applied_revision = "", 0  # the last state that the consumer has accepted or rejected
        self._reporter = None
        if self._consumer.report and not self._closed:
            self._reporter = Reporter(self._nodes, self._consumer.report, self._consumer.name, self._match, stop)
        self._stop = stop  # last, because it marks the mirror as this process's
        if not self._closed:
            if not patience and not self._consumer.apply:
                self._fall_back(self._outage)
            spawn(self._run, self._stream, stop, self._changed)
            if self._has_consumer():
                spawn(self._consume, stop, self._reporter, self._cache)

    def _adopt(self, saved: Snapshot | None) -> Snapshot | None:
        """Starts from a saved state, and returns it, unless a forked child has inherited one that is as recent."""
        if not saved:
            return None
        if not self._revision or saved.cluster == self._cluster and saved.revision > self._revision:
            self._reset(saved)
        assert self._shown
        is_later = saved.cluster == self._shown.cluster and saved.revision > self._shown.revision
        return saved if is_later or not self._accepted else None

    def _reset(self, state: Snapshot) -> None:
        self._values, self._sum, self._kept = state.values.copy(), 0, set()
        self._revision, self._cluster = state.revision, state.cluster

    def _guard(self) -> threading.Condition:
        """Returns the lock for the mirror's state. After a fork it first restarts the mirror in this process."""
        if self._stop.inherited:
            with _adopting.setdefault(os.getpid(), threading.RLock()):
                if self._stop.inherited:
                    self._commit()
                    self._reloading_until = time.monotonic() + RELOAD_TIMEOUT
                    self._start(True, NODE_PATIENCE)
        if self._reloading_until and threading.get_ident() != self._consumer_thread:
            with self._changed:
                self._changed.wait_for(self._has_reloaded, self._reloading_until - time.monotonic())
            self._reloading_until = 0
        return self._changed

    def _has_reloaded(self) -> bool:
        if self._stream.position:
            return self._closed or not self._cache or bool(self._applied)
        return self._closed or self._stream.failures >= self._nodes.size and not self._fallback

    def _run(self, stream: Stream, stop: Signal, changed: threading.Condition) -> None:
        try:
            while not stop.fired and not self._rejected:
                try:
                    stream.step(self._apply)
                except Error as e:
                    with changed:  # the mirror may just have started from the cache file
                        self._rejected = None if stream.persistent else e
                with changed:
                    changed.notify_all()
        finally:
            stream.disconnect()
            with changed:
                changed.notify_all()

    def _apply(self, update: Update) -> None:
        changes = {key_of(change): _stored(change) for change in update.changes}
        with self._changed:
            if self._closed:
                return
            is_later = update.cluster == self._cluster and update.revision >= self._revision
            if update.stale and self._revision and not is_later:
                self._outage = "no node has the current keys"
                raise ConnectionError(update.stale)
            changes |= dict.fromkeys(self._obsolete(update, changes))
            if not self._shown:
                self._announce(self._values, changes)
            self._uncommitted = changes
            self._commit()
            if update.complete:  # a fork may have interrupted the running sum
                self._sum = sum(stored.checksum for stored in self._values.values())
                self._confirmed = self._confirmed if update.stale else time.time()
            if update.revision < self._revision:  # another cluster's
                self._applied_revision = 0
            self._revision = update.revision
            if self._shown and self._shown.digest == self._digest():
                self._shown = replace(self._shown, revision=update.revision, cluster=self._cluster)

    def _announce(self, old: Mapping[str, Stored], changes: Mapping[str, Stored | None]) -> None:
        changed = {key for key, new in changes.items() if _data(new) != _data(old.get(key))}
        for keys in list(self._unseen.values()):
            keys |= changed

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
        if self._cluster in ("", update.cluster) or len(missing) <= present:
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
            if old := self._values.get(key):
                self._sum -= old.checksum
            if new:
                self._values[key] = new
                self._sum += new.checksum
            else:
                self._values.pop(key, None)
        self._uncommitted = {}

    def _digest(self) -> str:
        return f"{len(self._values)}-{self._sum % 2**32:08x}"

    def _has_consumer(self) -> bool:
        return bool(self._consumer.apply or self._consumer.report or self._path)

    def _consumed(self, revision: int) -> bool:
        """Reports whether the consumer is done with a revision that the mirror has reached."""
        return not self._has_consumer() or self._applied == self._digest() or self._applied_revision >= max(revision, 1)

    def _consume(self, stop: Signal, reporter: Reporter | None, cache: Cache | None) -> None:
        self._consumer_thread, done = threading.get_ident(), self._consumer_done
        try:
            self._follow(self._await_cluster(stop), stop, reporter, cache)
        finally:
            if cache:
                cache.close()
            done.fire()

    def _await_cluster(self, stop: Signal) -> dict[str, bytes] | None:
        """Falls back on the cache file unless a node sends the keys in time. Returns the file's if they are applied."""
        while self._fallback and not (self._stream.position or self._rejected or stop.fired):
            due = min(max(self._started, self._stream.last_received) + PATIENCE, self._started + self._patience)
            if time.monotonic() >= due:
                return self._fall_back(self._outage)
            self._await(lambda: self._stream.position or self._rejected, due, stop)
        return None

    def _fall_back(self, reason: str) -> dict[str, bytes] | None:
        """Passes the cache file's state to the application, and shows it. Returns its values if they are accepted."""
        if not (saved := self._fallback):
            return None
        apply, values = self._consumer.apply, _bytes(saved.values)
        if (error := _call(apply, values, self._typed) if apply else None) is None:
            log.warning("%s: %s; starting with %s", self._match, reason, saved)
        else:
            log.warning("ignoring the cache file %s: its keys are rejected: %s", self._path, _reason(error))
        self._stop.check()
        with self._changed:
            if error is None:
                self._show(saved)
                self._accepted, self._behind = True, f"{reason}, so the keys are those of the cache file"
                self._stream.persistent = True
            elif not (self._stream.position or self._accepted) and self._values == saved.values:
                self._reset(Snapshot({}))  # they must not keep out a node's keys
            self._fallback = None
            self._changed.notify_all()
        return values if error is None else None

    def _show(self, state: Snapshot) -> None:
        old = self._visible()
        self._announce(old, dict.fromkeys(old) | state.values)
        self._shown = replace(state, revision=self._revision) if state.digest == self._digest() else state

    def _settle(self, state: Snapshot, rejection: str | None) -> None:
        """Shows a state from a node, unless it was rejected and there is a good one."""
        reason = "" if rejection is None else f"revision {state.revision} was rejected: {rejection}"
        if reason:
            self._fall_back(f"revision {state.revision} was rejected")
        with self._changed:
            if reason and self._accepted:
                self._behind = reason
            else:
                self._show(state)
                self._accepted, self._behind, self._fallback = not reason, "", None

    def _follow(
        self, previous: dict[str, bytes] | None, stop: Signal, reporter: Reporter | None, cache: Cache | None,
    ) -> None:
        """Passes the newest state to the application, and only then reports it, so a report is never ahead."""
        apply, rejection = self._consumer.apply, None
        retry_at, pause = math.inf, FIRST_RETRY
        while True:
            self._await(lambda: self._stream.position and self._applied != self._digest(), retry_at, stop)
            if self._closed or stop.fired:
                return
            with self._changed:
                digest, revision, is_mixed = self._digest(), self._revision, bool(self._kept)
                stored = self._values.copy() if apply or cache else {}
                state = Snapshot(stored, revision, self._cluster, digest, self._confirmed)
            values = _bytes(stored) if apply else {}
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
            if cache and not stop.inherited:
                if rejection is None and not is_mixed:
                    cache.save(state)
                stop.check()
                self._settle(state, rejection)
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

    def _open(self, wait: bool, signal: Signal | None = None) -> None:
        """Waits until the first values are applied, and closes the mirror if they do not arrive.

        Unless wait is set, it waits only for those of the cache file.
        """
        deadline = deadline_after(self._timeout)
        try:
            self._await(lambda: not self._fallback or self._rejected, signal=signal)
            if not wait:
                return
            if not self._await(lambda: self._stream.persistent or self._rejected, deadline, signal):
                raise Unavailable(f"{self._match} is not complete after {self._timeout} s: {self.stale}")
            if self._rejected:
                raise self._rejected
            self._await(lambda: self._accepted or self._consumed(0), signal=signal)
            if self._cache:
                self._cache.flush()
        except BaseException:
            self._close()
            raise

    def _wait(self, revision: int, timeout: float | None, signal: Signal | None = None) -> None:
        def reached() -> bool:
            is_current = not (self._stream.stale or self._behind)
            return self._visible_revision() >= revision and is_current and self._consumed(revision)

        deadline, pause = deadline_after(self._timeout if timeout is None else timeout), FIRST_REFRESH
        while not self._await(reached, min(deadline, time.monotonic() + pause), signal):
            if self._closed or time.monotonic() >= deadline:
                reason = self.stale or f"it is at revision {self.revision}"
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
        if self._cache:
            if threading.get_ident() != self._consumer_thread:
                self._consumer_done.wait(SAVE_TIMEOUT)  # apply may be about to accept a state
            self._cache.flush()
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
        if not mirror._await(lambda: mirror._visible_revision() if self._first else self.keys, signal=signal):
            return None
        with mirror._guard():
            keys = set(mirror._visible() if self._first else self.keys)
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
        cache: Path | None = None,
    ) -> None:
        """Opens a mirror without a Client. The arguments are those of Client and Client.mirror.

        Raises ConnectionError if a node rejects the watch, and TimeoutError after timeout.
        """
        nodes = urls if isinstance(urls, Nodes) else Nodes(urls, token, user, password, tls)
        super().__init__(nodes, match, typed, timeout, wait, Consumer(apply, report, name, cache))
        try:
            self._open(wait)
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
        """Disconnects, saves the cache file, and deletes the report. The values remain readable."""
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


def _stored(change: dict[str, Any]) -> Stored | None:
    return None if (data := bytes_of(change)) is None else Stored(data, change["revision"], checksum(change))


def _data(stored: Stored | None) -> bytes | None:
    return stored.data if stored else None


def _bytes(values: Mapping[str, Stored]) -> dict[str, bytes]:
    return {key: stored.data for key, stored in values.items()}
