"""Works for 2 ms on each current value, and prints how many it handled at most in one turn of the event loop."""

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
        count()
        async for event in watch:
            if event.op == "synced":
                break
            handled[turn] += 1
            time.sleep(0.002)
    print(max(handled.values()))


asyncio.run(main())
