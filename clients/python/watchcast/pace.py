"""Divides an event loop's time between watches that have a backlog and all other tasks."""

from __future__ import annotations

import asyncio
import time
from weakref import WeakKeyDictionary

MIN_BURST, MAX_BURST = 0.001, 0.25
SLACK = 0.15  # the lead that lengthens no burst, because it may be due to garbage collection or a busy host


class Pace:
    """Lets watches work in bursts, which last as long as the other tasks took, so neither side starves.

    All watches of a loop share one. Otherwise each would count the others as tasks, and the bursts would keep growing.
    See TestBacklogDoesNotStarveEventLoop and TestBusyEventLoopIsShared.
    """

    def __init__(self) -> None:
        self._in_burst = False  # the other tasks have not had a turn since it started
        self._started = self._ended = 0.0  # the latest burst
        self._lead = 0.0  # how much more time the other tasks have had

    async def wait(self) -> None:
        """Returns when a watch may yield its next event."""
        if self._in_burst and time.monotonic() - self._started > max(MIN_BURST, self._lead - SLACK):
            self._ended = time.monotonic()
            await asyncio.sleep(0)
            if not self._in_burst:  # the first watch to resume does the accounting
                theirs, ours = time.monotonic() - self._ended, self._ended - self._started
                self._lead = max(0, min(self._lead + theirs - ours, SLACK + MAX_BURST))
        if not self._in_burst:
            self._in_burst, self._started = True, time.monotonic()
            asyncio.get_running_loop().call_soon(self._end_burst)

    def _end_burst(self) -> None:
        self._in_burst = False


_paces: WeakKeyDictionary[asyncio.AbstractEventLoop, Pace] = WeakKeyDictionary()


def running_pace() -> Pace:
    """Returns the Pace of the running event loop."""
    loop = asyncio.get_running_loop()
    return _paces.get(loop) or _paces.setdefault(loop, Pace())
