"""Every change to some keys, in order."""

from __future__ import annotations

import threading
import time
import weakref
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from .background import Cancelled, Signal
from .encoding import bytes_of, decode, key_of
from .errors import Unavailable
from .nodes import Limits, Nodes
from .stream import Stream, Update


@dataclass(frozen=True)
class Event:
    """A change to a key, or one of two notices, whose key is "".

    After "reset", changes are missing or the store was restored, so discard whatever you derived from earlier events.
    "synced" follows the current values of a watch with initial.
    """

    op: Literal["put", "delete", "expire", "reset", "synced"]
    key: str = ""
    value: Any = None
    """None unless op is put."""
    data: bytes | None = None
    """The value as it is stored."""
    revision: int = 0
    """The changes of a batch share one. It is 0 for a reset."""


class Watch:
    """The iterator that Client.watch returns. It yields each change once, also across failovers, until it is closed.

    It reads from the node only when you request an event, so a slow loop uses no memory. After a fork, each process
    continues from the same event.
    """

    revision = 0
    """All changes up to this revision have been yielded. Pass it as after to resume."""

    def __init__(self, nodes: Nodes, match: str, initial: bool, after: int | None, typed: bool, limits: Limits) -> None:
        if after is not None and (not isinstance(after, int) or after < 0):
            raise TypeError(f"after is {after!r}; pass a revision, such as that of a watch or a list")
        self._nodes, self._match, self._initial, self._typed = nodes, match, initial, typed
        self._pending: deque[tuple[Event, int]] = deque()  # with the revision that each event completes, or 0
        self.revision = after or 0
        self._closed = False
        self._start("" if after is None else f"{after:d}")
        deadline = time.monotonic() + limits.timeout
        with (limits.signal or Signal()).calls(self.close):
            while not self._stream.persistent and not self._closed:
                if time.monotonic() >= deadline:
                    self._stream.disconnect()
                    raise Unavailable(f"no node served the watch within {limits.timeout:g} s: {self.stale}")
                self._stream.step(self._enqueue, deadline)

    @property
    def stale(self) -> str:
        """Why changes may be arriving late, or "" while the watch is current."""
        return "closed" if self._closed else self._stream.stale

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Event:
        while not self._closed:
            if event := self._take():
                return event
            self._fill()
        raise StopIteration

    def close(self) -> None:
        """Disconnects, and ends the iteration in any thread."""
        self._closed = True
        self._stop.fire()
        self._stream.reconnect()  # shuts the socket down even if no thread is reading

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self, position: str) -> None:
        self._stop, self._reading = Signal(), threading.Lock()
        self._stream = Stream(
            self._nodes, self._match, self._stop, initial=self._initial, position=position, every_change=True,
        )
        weakref.finalize(self, self._stream.disconnect).atexit = False  # for a loop that is left without close

    def _take(self) -> Event | None:
        try:
            event, revision = self._pending.popleft()
        except IndexError:
            return None
        self.revision = revision or self.revision
        return event

    def _fill(self) -> None:
        """Waits until an event is pending, or the watch is closed."""
        if self._stop.inherited:
            self._start(self._stream.position or "0")  # without a position a reset is due, and 0 causes one
            self._stream.persistent = True
        with self._reading, suppress(Cancelled):  # by a fork during the wait
            while not self._pending and not self._stop.fired:
                self._stream.step(self._enqueue)

    def _enqueue(self, update: Update) -> None:
        events = [Event("reset")] if update.reset else []
        for change in update.changes:
            data = bytes_of(change)
            value = None if data is None else decode(data, self._typed)
            events.append(Event(change["op"], key_of(change), value, data, change["revision"]))
        if update.complete:
            events.append(Event("synced", revision=update.revision))
        revision = update.revision or self.revision
        if events:
            self._pending += [(event, 0) for event in events[:-1]] + [(events[-1], revision)]
        elif not self._pending:
            self.revision = revision
