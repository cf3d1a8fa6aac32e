"""Three watches work for 2 ms on each current value, while another task takes 50 ms of each turn of the event loop.

Prints the number of turns, and the most events in one turn.
"""

import asyncio
import sys
import time

from watchcast import AsyncClient, AsyncWatch

handled: list[int] = []


def turn() -> None:
    handled.append(0)
    time.sleep(0.05)
    asyncio.get_running_loop().call_soon(turn)


async def consume(watch: AsyncWatch) -> None:
    async for event in watch:
        if event.op == "synced":
            break
        handled[-1] += 1
        time.sleep(0.002)


async def main() -> None:
    client = AsyncClient(sys.argv[1])
    watches = [await client.watch("app.>", initial=True) for _ in range(3)]
    turn()
    await asyncio.gather(*map(consume, watches))
    print(len(handled), max(handled))


asyncio.run(main())
