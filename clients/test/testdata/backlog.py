"""Works for 2 ms on each current value, and prints how many it handled at most in one turn of the event loop.

Only that work advances the clock, because the client would take a pause of the host for another task's work.
"""

import asyncio
import sys
import time
from collections import Counter

from watchcast import AsyncClient


async def main() -> None:
    turn = 0

    def count() -> None:
        nonlocal turn
        turn += 1
        asyncio.get_running_loop().call_soon(count)

    handled: Counter[int] = Counter()
    async with AsyncClient(sys.argv[1]).watch("app.>", initial=True) as watch:
        now = time.monotonic()
        time.monotonic = lambda: now
        count()
        async for event in watch:
            if event.op == "synced":
                break
            handled[turn] += 1
            now += 0.002
    print(max(handled.values()))


asyncio.run(main())
