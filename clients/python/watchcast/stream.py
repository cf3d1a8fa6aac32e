"""The stream of revisions that watches, mirrors and locks follow."""

from __future__ import annotations

import json
import math
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPResponse
from typing import Any
from urllib.parse import urlencode

from .background import Backoff, Signal, StreamLog
from .connection import MAX_LINGER, Connection, read_body
from .errors import Error, describe, is_outage, redact
from .nodes import Nodes

SEARCH_SILENCE = 2.0  # how long a reset waits for each of the other nodes
FIRST_SILENCE = 5.0  # how long a node may take to respond, until all have failed
MAX_SILENCE = 20.0  # how long a stream may be silent, unless the node specifies another time
FIRST_PAUSE = 0.2  # before reconnecting
STABLE = 5.0  # how long a connection must last for the pauses to start over, and how long a stale one is kept
REFRESH_INTERVAL = 2.0  # a node reports its revision within a second of a reconnect
LATE_TIMEOUT = 1.0  # a timeout that is this late shows that the process was not running
LONG_READ = 1.0  # a read that takes this long has not found its data waiting
ARRIVING = "values are still arriving"
FROZEN = "this process was frozen, and is catching up"
LATE = "this process is too far behind the node"

_JSON = json.JSONDecoder(strict=False)  # looking for control characters would take a quarter of its time


@dataclass
class Update:
    """Leads from one state of the store to a later one."""

    complete: bool = False
    """The changes are the whole state, and replace what came before."""
    reset: bool = False
    """Changes before this update are missing."""
    changes: list[dict[str, Any]] = field(default_factory=list)
    """As the node sent them."""
    values: dict[str, Any] = field(default_factory=dict)
    """The results of the stream's load, which take the place of a complete update's changes."""
    revision: int = 0
    cluster: str = ""
    """Empty for a reset that is not followed by the current values, which has no position."""
    stale: str = ""
    """Why the node itself may be out of date."""
    expires: float = math.inf
    """When a consumer that has come no further than this update is too far behind, on the monotonic clock."""

    @property
    def position(self) -> str:
        return self.cluster and f"{self.revision}-{self.cluster}"


class FellBehind(Exception):
    """The client was too slow or frozen, which is not the node's fault."""


class StillStale(ConnectionError):
    """The node has been stale for a while, and a load balancer may know a healthy one."""


class ChangesGone(Exception):
    """The node cannot continue from the stream's position, but another one may."""


class NodeClock:
    """Converts the times in one connection's stream, which count from its request, to the monotonic clock.

    The request was sent before the node started to count, so a result errs on the early side. It errs more if the
    node's clock is slow or has stood still. That looks like a backlog, except that a backlog grows or shrinks, or
    keeps the reader busy. Only a new connection can tell for sure.
    """

    def __init__(self) -> None:
        self._origin = self._steady_since = time.monotonic()
        self._delay = 0.0  # of the times since then
        self.waited = 0.0  # how long reads have taken since then

    def convert(self, elapsed: float) -> float:
        self._origin = min(self._origin, time.monotonic() - elapsed)  # the node's clock may be fast
        return self._origin + elapsed

    def is_suspect(self, caught_up: float, limit: float) -> bool:
        """Notes a converted time. Reports whether times have been steadily late by the limit, for as long."""
        now = time.monotonic()
        delay = now - caught_up
        if delay < limit or abs(delay - self._delay) > limit / 20:
            self._steady_since, self._delay, self.waited = now, delay, 0.0
        steady = now - self._steady_since
        return steady >= limit and self.waited >= steady / 10


class Stream:
    """Follows the keys that match some patterns, and resumes at the next node when one fails.

    It has no thread: one caller at a time drives it with step.

    A node notes in the stream when it had nothing more to send. The stream is stale once the last such time that it has
    read is older than the node's Watch-Silence, wherever the backlog is. Without those times, only silence counts.

    After the process was frozen, the stream delivers what has arrived, but is stale until it has reconnected, because
    that data may be old and the connection dead. It first lingers for twice as long as it took to connect, so a process
    that runs too briefly to reconnect keeps its connection. If the clock has merely jumped, this costs one reconnect.
    """

    def __init__(
        self, nodes: Nodes, patterns: list[str], closed: Signal, *, initial: bool = True, position: str = "",
        every_change: bool = False, prev: bool = False, max_silence: float = FIRST_SILENCE, quiet: bool = False,
        load: Callable[[list[dict[str, Any]]], dict[str, Any]] | None = None,
    ) -> None:
        """Unless every_change is set, a stream that has fallen behind skips to the current values.

        With it, the stream accepts a reset only after it has tried every node, because one that is new, has crashed or
        has installed a snapshot may lack changes that the others hold.

        load is for a consumer that needs only states. It converts the current values as they arrive, which saves the
        memory for all their JSON. Revisions that arrive together then share an update.
        """
        self.position = position  # ID of the last update; without one the node starts from its current state
        self.persistent = False  # keep trying if a node rejects the watch; set by the first update
        self.failures = 0  # since the stream was last current
        self.problem = ARRIVING if initial else "no node has responded yet"  # as of the last step
        self.expires = math.inf  # that of the last update
        self.replaying = False  # the node may still be sending changes that preceded the connection
        self._nodes, self._closed, self._initial, self._every_change = nodes, closed, initial, every_change
        self._path = "/v1/watch?" + urlencode({"match": patterns}, doseq=True) + ("&initial=true" if initial else "")
        self._path += "&prev=true" if prev else ""
        self._max_silence, self._load = max_silence, load
        self._log = None if quiet else StreamLog(" ".join(patterns), closed)
        self._backoff = Backoff(FIRST_PAUSE)
        self._connection: Connection | None = None
        self._updates: Iterator[Update | None] | None = None
        self._clock = NodeClock()  # of the connection
        self._fresh_until = 0.0  # as of the last connection
        self._served_since = self._stale_since = math.inf  # of the connection
        self._next_refresh = 0.0
        self._clusters = {""}  # of all updates, even if they were rejected
        self._reset = False  # the next complete update follows a gap
        self._untried: deque[str] | None = None  # URLs, once a node has sent a reset at this position

    @property
    def stale(self) -> str:
        """Why changes may be missing, or "". Reads the clock, so it is also correct if the reader is stuck or dead."""
        connection = self._connection
        is_silent = connection and connection.is_stream and (
            connection.silence > connection.max_silence or connection.thawed
        )
        if not self.problem and (is_silent or time.monotonic() > self._silent_at()):
            return "this process has received nothing from a node for too long"
        return self.problem or (LATE if time.monotonic() > self.expires else "")

    @property
    def last_received(self) -> float:
        """When data last arrived on the current connection."""
        return connection.last_received if (connection := self._connection) else -math.inf

    def step(self, apply: Callable[[Update], None], deadline: float = math.inf) -> None:
        """Waits for one update and applies it, or returns after a failure or a freeze, at the deadline or when closed.

        apply may raise ConnectionError to reject a complete update and try another node. Unless the stream is
        persistent, step raises the error of a node that rejects the watch.
        """
        if not self._updates:
            self._closed.wait(min(self._backoff.remaining, deadline - time.monotonic()))
        if self._closed.fired or time.monotonic() >= deadline:
            return
        url = self._connection.url if self._connection else self._next_url()
        try:
            with self._closed.calls(self.reconnect):
                self._updates = self._updates or self._connect(url, deadline)
                assert self._connection
                self._connection.deadline = deadline
                if self._every_change:  # the consumer may have been busy, and needs what has arrived since
                    self._connection.listen()
                started = time.monotonic()
                update = next(self._updates)
            waited = time.monotonic() - started
            self._clock.waited += waited
            if not update:
                return
            if update.cluster not in self._clusters:  # the outage is over, whatever apply decides
                self._clusters.add(update.cluster)
                self._backoff.reset()
            apply(update)
            if update.cluster:
                self._advance(url, update, waited)
        except ChangesGone:
            self.disconnect()
            self._warn(f"{redact(url)}: the node lacks some of the changes")
        except (Error, OSError, ValueError, HTTPException, FellBehind) as e:
            connection = self._connection
            self.disconnect()
            if isinstance(e, Error) and not self.persistent and e.status < 500 and not is_outage(e):
                if self.failures or not e._from_proxy:
                    raise
            if not (connection and connection.interrupted) and time.monotonic() < deadline:
                self._fail(url, connection, e)
        except BaseException:
            self.disconnect()
            raise

    def reconnect(self) -> None:
        """Makes the reader drop its connection, without holding that against the node. Any thread may call it."""
        if connection := self._connection:
            connection.interrupt()

    def refresh(self) -> None:
        """Makes the node report its revision sooner than its next keepalive would."""
        if not self.stale and time.monotonic() >= self._next_refresh:
            self._next_refresh = time.monotonic() + REFRESH_INTERVAL
            self.reconnect()

    def follow_requests(self) -> None:
        """Leaves a node that requests have left, which is quicker than waiting for the stream to fall silent."""
        if (connection := self._connection) and not self._nodes.is_current(connection):
            connection.interrupt()

    def disconnect(self) -> None:
        if self._connection and self._connection.thawed and not self.problem:  # before a whole event was read
            self.problem = FROZEN
        self._fresh_until, self._stale_since = self._silent_at(), math.inf
        connection, self._connection, self._updates = self._connection, None, None
        if connection:
            connection.disconnect()

    def _silent_at(self) -> float:
        connection = self._connection
        return max(self._fresh_until, connection.last_received + connection.max_silence if connection else 0)

    def _next_url(self) -> str:
        return self._untried.popleft() if self._untried else self._nodes.current

    def _try_other_nodes(self, connection: Connection) -> None:
        """Raises ChangesGone unless it is time to accept a reset. No node resumes from revision 0."""
        if self._untried is None and self._every_change and int(self.position.partition("-")[0] or 0):
            self._untried = self._nodes.round_after(connection.url)
        if self._untried:
            self._nodes.skip(connection)
            raise ChangesGone

    def _advance(self, url: str, update: Update, waited: float) -> None:
        if update.position != self.position:  # a node may confirm the position, and only then find a purged value
            self._untried = None
        self.position, self.expires, self._reset = update.position, update.expires, False
        self._served_since = min(self._served_since, time.monotonic())
        if update.stale:
            self._warn(f"{redact(url)}: {update.stale}")
            self._stale_since = min(self._stale_since, time.monotonic())
        elif not (self._connection and self._connection.thawed):
            self.failures, self._stale_since = 0, math.inf
            if time.monotonic() <= update.expires:
                if self._log:
                    self._log.recover()
                self.problem = ""
            elif self.problem or update.changes or waited >= LONG_READ:  # not for a busy consumer's old keepalives
                self._warn(LATE)
        self.persistent = True
        if update.stale and self._nodes.size > 1:
            raise ConnectionError(update.stale)

    def _fail(self, url: str, connection: Connection | None, error: Exception) -> None:
        if time.monotonic() - self._served_since >= STABLE:
            self._backoff.reset()
        if connection and connection.thawed and not isinstance(error, Error):
            error = FellBehind(FROZEN)
        elif not connection or connection.silence < connection.max_silence + LATE_TIMEOUT:
            self._backoff.fail()
        self._served_since = math.inf
        if not isinstance(error, StillStale):
            self._warn(describe(url, error))
        if not isinstance(error, FellBehind):
            self._nodes.leave(url, connection)
            self.failures += 1
        elif not self._every_change:  # the others resume from the node's ring, which reaches beyond their backlog
            self.position = ""

    def _warn(self, reason: str) -> None:
        self.problem = reason
        if self._log and not self._closed.fired:
            self._log.fail(reason)

    def _connect(self, url: str, deadline: float) -> Iterator[Update | None]:
        started = time.monotonic()
        max_silence = min(self._max_silence * 2**min(self.failures // self._nodes.size, 10), MAX_SILENCE)
        if self._untried:  # a frozen node must leave time for the rest of the search
            max_silence = min(SEARCH_SILENCE, (deadline - started) / 3)
        connection = self._nodes.connect(url, max(0.001, min(max_silence, deadline - time.monotonic())))
        connection.listen()
        connection.is_stream = True
        self._connection = connection
        if self._closed.fired:  # too early for reconnect to see the connection
            connection.interrupt()
        headers = self._nodes.headers | {"Accept": "*/*; times=true"}
        if self.position:
            headers["Last-Event-ID"] = self.position
        self._clock = NodeClock()
        response = connection.request("GET", self._path, headers)
        if response.status != 200:
            raise self._nodes.login.error(url, response.status, response.read(4096))
        connection.max_silence = float(response.headers.get("Watch-Silence", MAX_SILENCE))
        return self._parse(connection, response, started)

    def _parse(self, connection: Connection, response: HTTPResponse, started: float) -> Iterator[Update | None]:
        """Collects events up to each ID, which a node sends only when a revision is complete. None marks a freeze."""
        update = Update(complete=self._initial and not self.position, reset=self._reset)
        self.replaying, first, expires = bool(self.position), True, math.inf
        for changes, event in _events(response, merges=bool(self._load)):
            if connection.thawed and not self.problem:
                self._warn(f"{redact(connection.url)}: {FROZEN}")
                yield None
            name = event.get("event")
            if name is None and "data" in event:
                changes.append(json.loads(event["data"]))
            if update.complete and self._load:
                update.values |= self._load(changes)
            else:
                update.changes += changes
            if name == "lost":
                raise FellBehind("this client was too slow, and is catching up")
            if name == "reset":
                self._try_other_nodes(connection)
            if name == "reset" and self._initial:
                self.position, self._reset = "", True
                update = Update(complete=True, reset=True, stale=update.stale)
                self._warn("the state was replaced, and the new one is not complete yet")
            elif name == "reset" and first:  # the new position follows immediately
                update.reset = True
            elif name == "reset":
                yield Update(reset=True, expires=expires)
            elif name == "stale":
                update.stale = json.loads(event["data"])["error"]
                if self.failures < self._nodes.size - 1:  # another node may be healthy
                    raise ConnectionError(update.stale)
            elif name == "fresh":
                update.stale = ""
            position = event.get("id")
            if (elapsed := event.get(":caught-up")) == "no":  # a new watch is current as of its request
                expires = self._clock.convert(0) + connection.max_silence
                if self.position:
                    expires = min(expires, self.expires)
            elif elapsed:
                caught_up = self._clock.convert(float(elapsed))
                expires, position = caught_up + connection.max_silence, position or self.position
                if self._clock.is_suspect(caught_up, connection.max_silence / 3):
                    connection.interrupt()
            if position:
                revision, _, update.cluster = position.partition("-")
                update.revision, update.expires = int(revision), expires
                if update.reset or not (first or update.changes):  # the node sends a bare ID when it has caught up
                    self.replaying = False
                if first:
                    connection.linger = min(2 * (time.monotonic() - started), MAX_LINGER)
                first = False
                yield update
                update = Update(stale=update.stale)
            if time.monotonic() - self._stale_since >= STABLE and not (update.complete or update.changes):
                raise StillStale
        raise ConnectionError("the node closed the watch")


def _events(response: HTTPResponse, merges: bool) -> Iterator[tuple[list[dict[str, Any]], dict[str, str]]]:
    """Yields the fields of each server-sent event, with the changes that precede it.

    An event that has only data is such a change, and parsing many at a time is much faster. If merges is set, so is one
    that also has an ID, and only the last ID of those that have arrived together is yielded.
    """
    buffer = bytearray()
    for data in read_body(response):
        buffer += data
        if (end := buffer.rfind(b"\n\n", -len(data) - 1)) < 0:
            continue
        events = buffer[:end].decode().split("\n\n")
        del buffer[:end + 2]
        changes: list[str] = []
        last_id, covered = "", 0  # the ID follows that many of the changes
        for event in [*events, ""]:
            line, _, rest = event.partition("\n")
            is_change = line[:6] == "data: "
            if is_change and not rest:
                changes.append(line[6:])
            elif merges and (tail := rest if is_change else event)[:4] == "id: " and "\n" not in tail:
                if is_change:
                    changes.append(line[6:])
                last_id, covered = tail, len(changes)
            else:
                if last_id:
                    yield _parse_all(changes[:covered]), {"id": last_id[4:]}
                if event or len(changes) > covered:
                    yield _parse_all(changes[covered:]), dict(line.partition(": ")[::2] for line in event.split("\n"))
                changes, last_id, covered = [], "", 0


def _parse_all(texts: list[str]) -> list[dict[str, Any]]:
    changes: list[dict[str, Any]] = _JSON.decode(f"[{','.join(texts)}]") if texts else []
    return changes
