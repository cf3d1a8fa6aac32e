"""Tests what timeouts and cancellations do to asyncio's iterators. The argument is the URL of a node."""

import asyncio
import gc
import sys
import threading
import time
import unittest
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any
from unittest import mock

from watchcast import AsyncClient, Client, Error

client = Client(sys.argv[1])
gc.disable()  # a release must not wait for the collector


def await_threads(count: int) -> None:
    """Blocks the event loop until the package has no more threads. The Go test ends the process if it never does."""
    while sum(thread.name == "watchcast" for thread in threading.enumerate()) > count:
        time.sleep(0.01)


async def start_waiting(iterator: AsyncIterator[Any]) -> "asyncio.Future[Any]":
    waiting = asyncio.ensure_future(iterator.__anext__())
    await asyncio.sleep(0)
    return waiting


class Iterators(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.client = AsyncClient(sys.argv[1])
        self.addCleanup(await_threads, 0)

    async def time_out(self, iterator: AsyncIterator[Any]) -> None:
        for _ in range(3):
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(iterator.__anext__(), 0.01)

    async def test_watch_survives_timeouts(self) -> None:
        events = self.client.watch("timeout.>", initial=True).__aiter__()
        self.assertEqual((await events.__anext__()).op, "synced")
        await self.time_out(events)
        self.assertEqual(client.put("timeout.a", ""), (await events.__anext__()).revision)

    async def test_watch_opens_although_first_wait_is_cancelled(self) -> None:
        cancelled, watch = threading.Event(), Client.watch
        with mock.patch.object(Client, "watch", lambda *args, **options: cancelled.wait() and watch(*args, **options)):
            events = self.client.watch("opening.>").__aiter__()
            (await start_waiting(events)).cancel()
            cancelled.set()
        await_threads(0)
        self.assertEqual(client.put("opening.a", ""), (await events.__anext__()).revision)

    async def test_changes_survive_timeouts(self) -> None:
        async with self.client.mirror("changes.>") as mirror:
            changes = mirror.changes()
            self.assertEqual(await changes.__anext__(), set())
            await self.time_out(changes)
            waiting = await start_waiting(changes)
            client.put("changes.a", "")
            await_threads(1)  # only the mirror's is left, so the change was found, but the task has not received it
            waiting.cancel()
            self.assertEqual(await changes.__anext__(), {"changes.a"})
        self.assertEqual([keys async for keys in changes], [])

    async def test_leaving_a_loop_releases(self) -> None:
        watch = self.client.watch("left.>", initial=True)
        async for _ in watch:
            break
        await_threads(0)
        async with self.client.mirror("left.>") as mirror:
            async for _keys in mirror.changes():
                break
            self.assertEqual(mirror._unseen, {})

    async def test_cancelling_a_loop_releases(self) -> None:
        inside = asyncio.Event()

        async def follow() -> None:
            async for _ in self.client.watch("cancelled.>", initial=True):
                inside.set()

        task = asyncio.create_task(follow())
        await inside.wait()
        task.cancel()
        await asyncio.wait([task])
        await_threads(0)  # while the task still holds its traceback

    async def test_aclose_releases(self) -> None:
        events: Any = self.client.watch("closed.>", initial=True).__aiter__()
        await events.__anext__()
        await events.aclose()
        await_threads(0)
        self.assertEqual([event async for event in events], [])

    async def test_second_loop_is_rejected(self) -> None:
        iterated, entered = self.client.watch("twice.>", initial=True), self.client.watch("twice.>")
        async for _ in iterated:
            break
        async with entered:
            for watch in iterated, entered:
                with self.assertRaisesRegex(RuntimeError, "async with client.watch"):
                    watch.__aiter__()

    async def test_iterators_are_async_generators(self) -> None:
        async with self.client.mirror("generator.>") as mirror:
            generators: list[Any] = [mirror.changes(), self.client.watch("generator.>", initial=True).__aiter__()]
            for generator in generators:
                self.assertIsInstance(generator, AsyncGenerator)
                self.assertIsNotNone(await generator.asend(None))
                with self.assertRaises(KeyError):
                    await generator.athrow(KeyError())
                self.assertEqual([item async for item in generator], [])
                await generator.aclose()

    async def test_error_ends_the_iteration(self) -> None:
        events = self.client.watch("a.>.b").__aiter__()
        with self.assertRaises(Error):
            await events.__anext__()
        self.assertEqual([event async for event in events], [])


unittest.main(argv=sys.argv[:1], verbosity=2)
