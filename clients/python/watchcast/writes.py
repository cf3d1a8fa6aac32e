"""Gives each write a deadline in cluster time, and keeps a client's later writes behind one that it has given up."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from http.client import HTTPMessage
from typing import NamedTuple

from .background import Signal

_SLOWEST, _FASTEST = 0.8, 1.25  # the rate of the cluster's clock relative to this host's, if each is slewed by 10%
_FRESH = 1.0  # how old a reading may be for a large write
_LARGE = 64 << 10  # bytes that are worth a round trip to avoid a second upload
_POLL = 0.005

_READING = re.compile(r"([!-~]{1,64}) ([0-9]{1,16})")


class _Reading(NamedTuple):
    """A cluster time, and this host's clocks at that moment."""

    era: str
    milliseconds: float
    monotonic: float
    wall: float

    @staticmethod
    def now(era: str, milliseconds: float) -> _Reading:
        return _Reading(era, milliseconds, time.monotonic(), time.time())

    @property
    def age(self) -> float:
        """Only the wall clock counts a sleep of the host."""
        return max(time.monotonic() - self.monotonic, time.time() - self.wall)

    def at_least(self, monotonic: float) -> float:
        """Returns a lower bound of the cluster time at a monotonic time."""
        elapsed = 1000 * (monotonic - self.monotonic)
        return self.milliseconds + min(_SLOWEST * elapsed, _FASTEST * elapsed)


class Clock:
    """Keeps the leader's latest reading."""

    def __init__(self) -> None:
        self.reading: _Reading | None = None

    def observe(self, headers: HTTPMessage) -> bool:
        """Adopts the reading in a response. Returns False if there is none."""
        if found := _READING.fullmatch(headers.get("Watch-Clock", "")):
            self.reading = _Reading.now(found[1], int(found[2]))
        return bool(found)


class Write:
    """The attempts of one call."""

    def __init__(self, clock: Clock, keys: Iterable[str], timeout: float, signal: Signal) -> None:
        self.keys, self.deadline = frozenset(keys), time.monotonic() + timeout
        self.returned = False
        self._clock, self._signal = clock, signal
        self._first: _Reading | None = None  # when the first attempt with a reading was sent
        self._redated = False
        self._open = 0  # attempts with a window that no node has rejected

    @property
    def abandoned(self) -> bool:
        """Whether the caller has moved on, or is about to."""
        return self.returned or self._signal.requested

    @property
    def settled(self) -> bool:
        """Whether waiting is pointless. An attempt without a window has no deadline, so only its response counts."""
        return self.returned and not self._open or time.monotonic() >= self.deadline

    def needs_reading(self, body: bytes | None) -> bool:
        return len(body or b"") > _LARGE and (not self._clock.reading or self._clock.reading.age > _FRESH)

    def start_attempt(self) -> dict[str, str]:
        """Returns the header of the next attempt."""
        reading = self._clock.reading
        if not reading:
            return {"Watch-Window": "ask"}
        first = self._first = self._first or _Reading.now(reading.era, reading.milliseconds + 1000 * reading.age)
        # Counting back from the latest reading also works for a first attempt under an earlier leader.
        sent = reading.at_least(time.monotonic()) - 1000 * _FASTEST * first.age
        if first.era == reading.era:  # the age is too low if both clocks have stood still, as in a paused VM
            sent = min(sent, first.milliseconds)
        until = reading.at_least(self.deadline)
        self._open += 1
        return {"Watch-Window": f"{reading.era} {max(0, int(until))} {first.era} {max(0, int(sent))}"}

    def rejected(self) -> None:
        """Notes that the latest attempt changed nothing."""
        self._open = max(0, self._open - 1)

    def decided(self) -> None:
        """Notes that the store has an outcome for the request ID, so that no other attempt can take effect."""
        self._open = 0

    def start_over(self) -> None:
        self._first = None

    def redate(self) -> bool:
        """Returns True once, to retry a write that looks forgotten. An old reading dates it much too early."""
        redated, self._redated = self._redated, True
        return not redated


class Writes:
    """The writes of a client that may still take effect. It takes no lock, because a fork could copy one."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._unsettled: set[Write] = set()

    @contextmanager
    def start(self, keys: Iterable[str], timeout: float, signal: Signal) -> Iterator[Write]:
        """Waits until the abandoned writes to any of the keys are settled. The timeout starts after that.

        A write is listed before it checks its signal, so a cancellation either stops it or shows here.
        """
        keys = frozenset(keys)
        for earlier in self._unsettled.copy():
            if earlier.settled:
                self._unsettled.discard(earlier)
            elif not keys.isdisjoint(earlier.keys) and earlier.abandoned:
                while not earlier.settled:
                    signal.wait(_POLL)
                    signal.check()
        write = Write(self._clock, keys, timeout, signal)
        self._unsettled.add(write)
        try:
            yield write
        finally:
            write.returned = True
            if write.settled:
                self._unsettled.discard(write)
