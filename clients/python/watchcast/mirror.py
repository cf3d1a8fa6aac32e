"""A live copy of keys in memory."""

from __future__ import annotations

import inspect
import json
import math
import os
import threading
import time
from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, Sequence, ValuesView
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import groupby
from operator import itemgetter
from typing import Any, Union
from urllib.parse import urlencode

from .background import Signal, deadline_after, log, spawn
from .cache import SAVE_TIMEOUT, Cache, Path, Snapshot
from .encoding import bytes_of, key_of, subject_form
from .errors import Error, Rejected, Unavailable
from .layers import SEALED_PREFIX, WILDCARDS, Content, Layers, MergedState, Stored, content, form_of
from .nodes import Limits, Nodes
from .report import CLOSE_TIMEOUT, Digest, Reporter, check_prefix, checksum
from .sealed import Opener, OpenSealed, Rejection, holds_sealed
from .stream import ARRIVING, FIRST_SILENCE, Stream, Update
from .values import Type, decode

RELOAD_TIMEOUT = 2.0  # how long the first reads after a fork wait for the current values
FIRST_REFRESH = 0.2  # how long wait expects a change to the mirror's keys before it asks for the node's revision
FIRST_RETRY, MAX_RETRY = 0.25, 30.0  # pauses before a rejected state is applied again
PATIENCE = 3.0  # how long a mirror waits for a node before it starts from its cache file
NODE_PATIENCE = 1.0  # its share for a silent node, so that the others get a turn; also a forked child's patience
MIN_ATTEMPTS = 2  # with the cache file's keys, before older ones from a node without quorum get a turn
EMPTY_LOG_INTERVAL = 60.0  # between warnings that all keys are gone, which is routine for a list of jobs

SLOW_APPLY = "apply is taking too long to keep up with the changes"
EMPTY_LAYER = 'no key matches the layer "%s"; check its spelling if it should have keys'
ANOTHER_CLUSTER = "the node belongs to another cluster, which lacks many of the keys"

_adopting: dict[int, threading.RLock] = {}  # by process ID, because an inherited lock may be held forever

Contents = dict[str, Content]
Apply = Union[Callable[[dict[str, Any]], object], Callable[[MergedState], object]]


@dataclass(frozen=True)
class Consumer:
    """The arguments of Client.mirror that say who applies each state, and where that is reported and saved."""

    apply: Apply | None
    report: str | None
    name: str
    cache: Path | None
    open_sealed: OpenSealed | None


class _Parser:
    """Converts a node's changes to a mirror's values. It lacks a reference to the mirror, which would form a cycle."""

    def __init__(self, layers: Layers, has_checksums: bool, warns_of_sealed: bool) -> None:
        self._layers, self._has_checksums, self._warns_of_sealed = layers, has_checksums, warns_of_sealed

    def parse(self, changes: Iterable[dict[str, Any]]) -> dict[str, Stored | None]:
        """Returns the last value of each key, or None for a deletion."""
        parsed: dict[str, Stored | None] = {}
        layers, has_layers, has_checksums = self._layers, len(self._layers.patterns) > 1, self._has_checksums
        for change in changes:  # the usual key and value skip the calls of key_of and bytes_of, to save time
            key, data = change["key"], change["value"].encode() if "value" in change else bytes_of(change)
            layer, crc = layers.layer_of(key) if has_layers else 0, checksum(change) if has_checksums else 0
            stored = None if data is None else Stored(data, change["revision"], layer, crc)
            if stored and ("type" in change or "spelling" in change):
                stored = stored.with_form(form_of(change))
            parsed[key_of(change) if "%" in key else key] = stored
        self.warn_if_sealed(parsed)
        return parsed

    def parse_each_revision(self, changes: list[dict[str, Any]]) -> list[dict[str, Stored | None]]:
        return [self.parse(batch) for _, batch in groupby(changes, itemgetter("revision"))]

    def warn_if_sealed(self, values: Mapping[str, Stored | None]) -> None:
        """Warns once per mirror, because the application may mistake the ciphertext for a password."""
        if not self._warns_of_sealed or SEALED_PREFIX not in b"".join([s.data for s in values.values() if s]):
            return
        for key, stored in values.items():
            if stored and holds_sealed(stored.data):
                self._warns_of_sealed = False
                log.warning(
                    "%s is sealed, so the mirror holds its ciphertext; pass open_sealed, "
                    "or read it through watchcast run or watchcast sync with --identity", subject_form(key),
                )
                return


class BaseMirror(Mapping[str, Any]):
    """What Mirror and AsyncMirror share: the keys that match some patterns, kept current by a thread.

    A mirror moves from one state of the store to a later one, so it never shows part of a batch. It adopts the keys
    of another cluster, unless that lacks most of its own, because a node may have been started with the wrong data
    directory. It then stays as it is, is stale, and keeps trying the nodes.

    With apply or a cache file, reads show the last state that the application has accepted, while the values follow the
    cluster. The values start as the file's, so that a node's keys are compared with those as they are with any others.

    The thread and its connection belong to one process. A forked child starts its own when it first uses the mirror,
    because servers such as uWSGI fork without running Python's hooks.
    """

    def __init__(
        self, nodes: Nodes, match: str | Sequence[str], typed: bool, timeout: float, wait: bool, consumer: Consumer,
    ) -> None:
        layers = Layers(match)
        if consumer.report is not None:
            for pattern in layers.patterns:
                check_prefix(consumer.report, pattern)
        if consumer.open_sealed and not consumer.apply:
            consumer = replace(consumer, apply=lambda _: None)
        self._consumer, self._opener = consumer, Opener(layers, consumer.open_sealed)
        self._cache = None if consumer.cache is None else Cache(consumer.cache, layers, nodes.servers)
        self._nodes, self._layers, self._typed, self._timeout = nodes, layers, typed, timeout
        self._parser = _Parser(layers, self._has_consumer(), warns_of_sealed=not consumer.apply)
        self._values: dict[str, Stored] = {}  # of all layers, by stored key
        self._shown = Snapshot({}) if consumer.apply or self._cache else None  # what reads return instead
        self._accepted = False  # the application has accepted that state
        self._offered = Snapshot({})  # the last state that the consumer has taken
        self._sum = Digest(len(layers.patterns))  # valid only with a consumer
        self._uncommitted: dict[str, Stored | None] = {}  # lets a child finish the parent's last update
        self._revision = 0
        self._last_change = 0  # the revision of the last put or delete, or 0; valid only with a consumer
        self._cluster = ""  # that the values came from, if it is known
        self._emptied = -math.inf  # when the loss of all keys was last logged
        self._rejection = ""  # why the application has rejected the newest state
        self._unseen: dict[object, set[str]] = {}  # for each iterator of changes
        self._error: Error | None = None  # with which a node has rejected the watch
        self._closed = False
        self._reloading_until = 0.0
        self._start(not wait, timeout if wait else 0)

    @property
    def revision(self) -> int:
        """The mirror contains all changes up to this revision. It is 0 until the first values have arrived."""
        with self._guard():
            return self._visible_revision()

    @property
    def stale(self) -> str:
        """Why the mirror may be out of date, or apply has rejected the newest state. It is "" otherwise."""
        with self._guard():
            is_behind = self._consumer.apply and not self._is_applied() and time.monotonic() > self._applied_expires
            problem = self._stream.stale or self._rejection or (SLOW_APPLY if is_behind else "")
            if not problem and self._shown and not self._shown.digest:
                problem = ARRIVING
            return "closed" if self._closed else self._cache.explain(problem) if self._cache else problem

    def __getitem__(self, key: str) -> Any:
        with self._guard():
            found = self._layers.find(self._visible(), key)
        if not found:
            raise KeyError(key)
        return decode(found.data, self._typed, found.form.type)

    def __contains__(self, key: object) -> bool:
        with self._guard():
            return self._layers.find(self._visible(), key) is not None

    def __iter__(self) -> Iterator[str]:
        with self._guard():
            return iter(list(self._layers.merge(self._visible())))

    def __len__(self) -> int:
        with self._guard():
            return len(self._layers.merge(self._visible()))

    def items(self) -> ItemsView[str, Any]:
        return self.state().items()

    def values(self) -> ValuesView[Any]:
        return self.state().values()

    def state(self) -> dict[str, Any]:
        """Returns all keys and values at one revision, for reads that belong together."""
        with self._guard():
            values = self._visible().copy()
        return self._layers.decode(values, self._typed)

    def stored_key(self, name: str) -> str:
        """Returns the key that provides a name, such as shop.db.port for db.port, or else the name."""
        with self._guard():
            return self._layers.stored_key(self._visible(), name)

    def type_of(self, key: str) -> Type | None:
        """Returns the type of a value, or None if it has none or there is no such key."""
        with self._guard():
            found = self._layers.find(self._visible(), key)
        return found.form.type if found else None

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
        self._changed, stop, patterns = threading.Condition(), Signal(), self._layers.patterns
        cache = None if self._closed else self._cache
        if cache:
            accepted = self._shown if self._accepted else None
            cache.start("no node responds" if patience else "not waiting for a node", accepted)
            self._adopt(cache.saved)
        self._consumer_thread, self._consumer_done = 0, Signal()
        max_silence = NODE_PATIENCE if cache and cache.saved else FIRST_SILENCE
        self._stream = Stream(self._nodes, patterns, stop, max_silence=max_silence, load=self._parser.parse)
        self._stream.persistent = persistent
        self._loaded = False  # a node has sent the values to this process
        self._applied, self._applied_revision = "", 0  # the last state that the consumer has accepted or rejected
        self._expires = self._applied_expires = math.inf  # of the values, and of that state; see Update
        self._reporter = None
        if self._consumer.report and not self._closed:
            self._reporter = Reporter(self._nodes, self._consumer.report, self._consumer.name, patterns, stop)
        self._stop = stop  # last, because it marks the mirror as this process's
        if not self._closed:
            if cache and not patience and not self._consumer.apply:
                self._fall_back(cache, cache.outage)
            spawn(self._run, self._stream, stop, self._changed)
            if self._has_consumer():
                spawn(self._consume, stop, patience)

    def _adopt(self, saved: Snapshot | None) -> None:
        """Starts from a saved state, unless a forked child has inherited one that is as recent."""
        if saved and (not self._revision or saved.cluster == self._cluster and saved.revision > self._revision):
            self._replace(saved.values.copy())
            self._revision, self._cluster = saved.revision, saved.cluster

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
            return self._closed or not self._shown or bool(self._applied)
        return self._closed or self._stream.failures >= self._nodes.size and not self._awaits_file()

    def _awaits_file(self) -> bool:
        return bool(self._cache and self._cache.is_pending)

    def _run(self, stream: Stream, stop: Signal, changed: threading.Condition) -> None:
        is_first = not self._reloading_until
        try:
            while not stop.fired and not self._error:
                try:
                    stream.step(self._apply)
                    if is_first and stream.position:
                        is_first = False
                        self._warn_if_prefix(stop)
                        for pattern in self._layers.empty_layers(self._values):
                            log.warning(EMPTY_LAYER, pattern)
                except Error as e:
                    with changed:  # the mirror may just have started from the cache file
                        self._error = None if stream.persistent else e
                with changed:
                    changed.notify_all()
        finally:
            stream.disconnect()
            with changed:
                changed.notify_all()

    def _warn_if_prefix(self, stop: Signal) -> None:
        match = self._layers.patterns[0]
        if not self._values and match.endswith("/"):
            hint = "only dots separate tokens, so name keys like app.color, and match them with 'app.>'"
            log.warning('no key matches "%s"; %s', match, hint)
            return
        if self._values or WILDCARDS.keys() & match.split("."):
            return
        below = match + ".>"
        with suppress(Error):  # the user may not be allowed to look
            path, limits = "/v1/tree?" + urlencode({"match": below, "limit": 1}), Limits(NODE_PATIENCE, signal=stop)
            if self._nodes.request("GET", path, {}, None, limits, lambda _, body: int(json.loads(body)["keys"])):
                log.warning(
                    'no key is named "%s", but there are keys under it; to mirror those, use the pattern "%s"',
                    match, below,
                )

    def _apply(self, update: Update) -> None:
        changes, cache = self._parser.parse(update.changes), self._cache
        is_identified = cache and cache.foreign and cache.identify(update.cluster)
        with self._changed:
            if self._closed:
                return
            if cache and is_identified:
                self._adopt(cache.saved)
            is_later = update.cluster == self._cluster and update.revision >= self._revision
            is_useless = cache and not self._accepted and cache.failures >= MIN_ATTEMPTS
            if update.stale and self._revision and not (is_later or is_useless):
                if cache:
                    cache.outage = "no node has the current keys"
                raise ConnectionError(update.stale)
            if update.complete:
                self._admit(update, sum(key not in update.values for key in self._values))
            if self._is_applied() and not update.complete:
                self._applied_expires = update.expires
            self._expires, self._applied_expires = update.expires, min(self._applied_expires, update.expires)
            if update.changes and not update.complete:  # no event names the revisions of other keys
                self._extend(update.changes[0]["revision"] - 1)
            had_keys = bool(self._values)
            is_followed = self._unseen and not self._shown
            if update.complete:
                if is_followed:
                    self._announce(self._values, dict.fromkeys(self._values) | update.values)
                self._replace(update.values)  # also corrects a running sum that a fork has interrupted
            else:
                is_lossy = is_followed and len(changes) < len(update.changes)  # a key may have changed back
                for step in self._parser.parse_each_revision(update.changes) if is_lossy else [changes]:
                    if is_followed:
                        self._announce(self._values, step)
                    self._uncommitted = step
                    self._commit()
            if update.revision < self._revision:  # another cluster's
                self._applied_revision = 0
            if self._has_consumer():
                earlier = self._last_change if is_later and not update.reset else 0
                revisions = [stored.revision for stored in update.values.values()]
                self._last_change = max([earlier, *revisions, *map(itemgetter("revision"), update.changes)])
            self._revision, self._cluster, self._loaded = update.revision, update.cluster, True
            if cache and update.complete and not update.stale:
                cache.confirmed = time.time()
            self._extend(update.revision)
        if had_keys and not self._values and time.monotonic() - self._emptied >= EMPTY_LOG_INTERVAL:
            self._emptied = time.monotonic()
            log.warning('no keys match "%s" any more', self._layers)

    def _extend(self, revision: int) -> None:
        """Notes that the store has the mirror's values at a revision, and so any state that equals them."""
        if self._shown:
            digest = self._digest()
            if self._shown.digest == digest:
                self._shown = replace(self._shown, revision=revision, cluster=self._cluster)
            if self._offered.digest == digest:
                self._offered = replace(self._offered, revision=revision, cluster=self._cluster)

    def _announce(self, old: Mapping[str, Stored], changes: Mapping[str, Stored | None]) -> None:
        changed = self._layers.changed_names(old, changes)
        for keys in list(self._unseen.values()):
            keys |= changed

    def _admit(self, state: Update, missing: int) -> None:
        """Raises ConnectionError if a state is another cluster's, and lacks more of the mirror's keys than it has."""
        is_refused = self._cluster not in ("", state.cluster) and missing > len(state.values)
        if self._cache:
            self._cache.file.disputed = is_refused
        if not is_refused:
            return
        if self._cache:
            self._cache.outage = ANOTHER_CLUSTER
        if self._reporter and not self._loaded:  # otherwise a rollout would not know of this process
            self._reporter.send(self._digest(), state.revision, ANOTHER_CLUSTER)
        raise ConnectionError(ANOTHER_CLUSTER)

    def _replace(self, values: dict[str, Stored]) -> None:
        counted = values.values() if self._has_consumer() else ()
        self._values, self._sum = values, Digest(len(self._layers.patterns), counted)

    def _commit(self) -> None:
        for key, new in self._uncommitted.items():
            if old := self._values.get(key):
                self._sum.add(old, -1)
            if new:
                self._values[key] = new
                self._sum.add(new)
            else:
                self._values.pop(key, None)
        self._uncommitted = {}

    def _digest(self) -> str:
        return str(self._sum)

    def _is_applied(self) -> bool:
        return self._applied == self._digest()

    def _has_consumer(self) -> bool:
        return bool(self._consumer.apply or self._consumer.report or self._cache)

    def _consumed(self, revision: int) -> bool:
        """Reports whether the consumer is done with a revision that the mirror has reached."""
        return not self._has_consumer() or self._is_applied() or self._applied_revision >= max(revision, 1)

    def _consume(self, stop: Signal, patience: float) -> None:
        self._consumer_thread, done, cache = threading.get_ident(), self._consumer_done, self._cache
        try:
            self._follow(self._await_cluster(cache, patience, stop) if cache else None, stop)
        finally:
            if cache and not stop.inherited:
                cache.warn_if_foreign()
                cache.file.close()
            done.fire()

    def _await_cluster(self, cache: Cache, patience: float, stop: Signal) -> Contents | None:
        """Falls back on the cache file unless a node sends the keys in time. Returns the file's if they are applied."""
        started, retry_at, pause = time.monotonic(), 0.0, FIRST_RETRY
        while (cache.saved or cache.foreign) and not (self._stream.position or self._error or stop.fired):
            due = max(retry_at, min(max(started, self._stream.last_received) + PATIENCE, started + patience))
            if time.monotonic() < due:
                self._await(lambda: self._stream.position or self._error, due, stop)
            elif (values := self._fall_back(cache, cache.outage)) is not None:
                return values
            else:
                retry_at, pause = time.monotonic() + pause, min(2 * pause, MAX_RETRY)
        return None

    def _fall_back(self, cache: Cache, reason: str) -> Contents | None:
        """Passes the cache file's state to the application, and shows it. Returns its values if they are accepted."""
        cache.warn_if_foreign()
        if not (saved := cache.saved):
            return None
        self._parser.warn_if_sealed(saved.values)
        apply, stop = self._consumer.apply, self._stop
        opened = self._opener.open(saved.values) if apply else saved.values
        rejection = self._call(apply, opened) if apply else None
        stop.check()
        if rejection:
            cache.reject(rejection.logged)
            self._wake()
            return None
        cache.announce(reason)
        with self._changed:
            cache.accept(saved, is_stored=False)
            self._accepted = True
            self._show(replace(saved, values=opened))
            self._stream.persistent = True
            self._changed.notify_all()
        return self._contents(opened)

    def _show(self, state: Snapshot) -> None:
        if self._unseen:
            old = self._visible()
            self._announce(old, dict.fromkeys(old) | state.values)
        self._shown = state

    def _follow(self, previous: Contents | None, stop: Signal) -> None:
        """Passes the newest state to the application, and only then reports it, so a report is never ahead."""
        apply, cache = self._consumer.apply, self._cache
        rejection: Rejection | None = None
        retry_at, pause, reported_keys = math.inf, FIRST_RETRY, 0
        while True:
            self._await(lambda: self._stream.position and not self._is_applied(), retry_at, stop)
            if self._closed or stop.fired:
                return
            with self._changed:
                digest, revision, expires = self._digest(), self._revision, self._expires
                stored, change = self._values.copy() if apply or cache else {}, self._last_change or revision
                state = Snapshot(stored, revision, self._cluster, digest, cache.confirmed if cache else 0)
                self._offered = state
            opened = self._opener.open(stored) if apply else stored
            values = self._contents(opened) if apply else {}
            is_new = values != previous  # a put of the same value, or to an overridden key, changes only the digest
            if apply and (is_new or time.monotonic() >= retry_at):
                if self._reporter:
                    self._reporter.applying(adds_keys=len(stored) > reported_keys)
                earlier = None if is_new else rejection
                previous, rejection = values, self._call(apply, opened)
                self._log_outcome(change, rejection, earlier)
                pause = FIRST_RETRY if is_new else min(2 * pause, MAX_RETRY)
                retry_at = math.inf if rejection is None else time.monotonic() + pause
            if stop.inherited:
                return
            if rejection is not None:
                self._rejection = f"revision {change} was rejected: {rejection.reason}"
                if cache:
                    self._fall_back(cache, f"revision {change} was rejected")
            with self._changed:
                if cache and rejection is None:
                    cache.accept(state, is_stored=True)
                stop.check()
                if rejection is None:
                    if self._shown:
                        self._show(replace(self._offered, values=opened))
                    self._accepted, self._rejection = True, ""
            if self._reporter:
                self._reporter.send(digest, change if rejection else revision, rejection.reason if rejection else None)
                reported_keys = len(stored)
            with self._changed:
                self._applied, self._applied_revision, self._applied_expires = digest, revision, expires
                self._changed.notify_all()

    def _log_outcome(self, revision: int, rejection: Rejection | None, earlier: Rejection | None) -> None:
        """Logs what has changed since an earlier attempt with the same state."""
        if rejection and not (earlier and earlier.logged == rejection.logged):
            subject = f"revision {revision} of {self._layers}"
            log.warning("rejected %s: %s", subject, rejection.logged, exc_info=rejection.error)
        elif earlier and not rejection:
            log.warning("applied revision %d of %s after a retry", revision, self._layers)

    def _contents(self, values: Mapping[str, Stored]) -> Contents:
        return {name: (stored.data, stored.form) for name, stored in self._layers.merge(values).items()}

    def _call(self, apply: Callable[[Any], object], values: Mapping[str, Stored]) -> Rejection | None:
        """Passes the state that was last opened to the application, unless some of it is still sealed."""
        if self._opener.failure:
            return self._opener.failure
        try:
            if inspect.isawaitable(apply(self._layers.decode(values, self._typed))):
                raise TypeError("apply returned an awaitable, which only AsyncClient awaits")
        except KeyboardInterrupt:  # under gevent, Ctrl-C arrives in whichever greenlet is running
            raise
        except BaseException as e:
            accepted = self._visible() if self._accepted else {}
            changed = [key for key, new in values.items() if content(new) != content(accepted.get(key))]
            return self._opener.explain(e, [*changed, *accepted.keys() - values.keys()])
        return None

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
            self._await(lambda: not self._awaits_file() or self._error, signal=signal)
            if not wait:
                return
            if not self._await(lambda: self._stream.persistent or self._error, deadline, signal):
                raise Unavailable(f"{self._layers} is not complete after {self._timeout} s: {self.stale}")
            if self._error:
                raise self._error
            self._await(lambda: self._cache and self._accepted or self._consumed(0), signal=signal)
            if self._cache:
                self._cache.file.flush()
        except BaseException:
            self._close()
            raise

    def _wait(self, revision: int, timeout: float | None, signal: Signal | None = None) -> None:
        def reached() -> bool:
            return self._revision >= revision and not self._stream.stale and self._consumed(revision)

        deadline, pause = deadline_after(self._timeout if timeout is None else timeout), FIRST_REFRESH
        while not self._await(reached, min(deadline, time.monotonic() + pause), signal):
            if self._closed or time.monotonic() >= deadline:
                reason = self.stale or f"it is at revision {self.revision}"
                raise Unavailable(f"the mirror of {self._layers} has not reached revision {revision}: {reason}")
            if self._revision < revision:
                self._stream.refresh()
            pause *= 2
        with self._guard():
            if self._rejection and not self._has_accepted(revision):
                raise Rejected(f"the mirror of {self._layers} keeps its earlier state: {self._rejection}")

    def _has_accepted(self, revision: int) -> bool:
        """Reports whether reads include a revision. Those of a file or a replaced store prove nothing."""
        shown = self._shown
        if not shown or not shown.digest or shown.cluster != self._cluster:
            return False
        return 0 < revision <= shown.revision <= self._revision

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
            self._cache.file.flush()
        if self._reporter:
            self._reporter.join(CLOSE_TIMEOUT)


class _Changes:
    """The keys that one iterator of changes has not yielded yet."""

    def __init__(self, mirror: BaseMirror) -> None:
        self.keys: set[str] = set()
        self._mirror, self._first = mirror, True

    def wait(self, signal: Signal | None = None) -> bool:
        """Waits for changed keys. Returns False if the mirror is closed."""
        mirror = self._mirror
        return mirror._await(lambda: mirror._visible_revision() if self._first else self.keys, signal=signal)

    def take(self) -> set[str]:
        mirror = self._mirror
        with mirror._guard():
            keys = set(mirror._layers.merge(mirror._visible()) if self._first else self.keys)
            self.keys.clear()
            self._first = False
        return keys


class Mirror(BaseMirror):
    """A read-only mapping of the keys that match a pattern, kept current until it is closed; see Client.mirror."""

    def wait(self, revision: int = 0, timeout: float | None = None) -> None:
        """Waits until the mirror is current and its reads include a revision.

        Raises Rejected if apply has rejected that state, and Unavailable after timeout, by default the client's.
        """
        self._wait(revision, timeout)

    def changes(self) -> Iterator[set[str]]:
        """Yields all keys, and then those that have changed or were deleted since, until the mirror is closed.

        A slow loop receives the changes of several revisions together.
        """
        with self._subscribe() as changes:
            while changes.wait():
                yield changes.take()

    def close(self) -> None:
        """Disconnects, saves the cache file, and deletes the report. The values remain readable."""
        self._close()

    def __enter__(self) -> Mirror:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
