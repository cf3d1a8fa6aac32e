"""Tests what only the Python package has. The arguments are the URLs of a node and of a closed port."""

import asyncio
import ctypes
import gc
import os
import pathlib
import signal
import socket
import sys
import tempfile
import threading
import time
import tracemalloc
import unittest
from collections.abc import Awaitable, Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import Any
from unittest import mock

from watchcast import AsyncClient, Client, LockLost, NotFound, Put, Unavailable, subject_form
from watchcast.background import Signal
from watchcast.connection import Connection

node, nowhere = sys.argv[1:]
client = Client(node)


def eventually(condition: Callable[[], object]) -> None:
    """Waits for a condition. The Go test ends the process if it never holds."""
    while not condition():
        time.sleep(0.01)


def threads_have_ended() -> bool:
    return all(thread.name != "watchcast" for thread in threading.enumerate())


@contextmanager
def first_put_stalls() -> Iterator[threading.Event]:
    """Holds back this process's next put until the block ends. The event is set once it is about to be sent."""
    request, stalled, resumed = Connection.request, threading.Event(), threading.Event()

    def stall(connection: Connection, method: str, *arguments: Any) -> object:
        if method == "PUT" and not stalled.is_set():
            stalled.set()
            resumed.wait()
        return request(connection, method, *arguments)

    with mock.patch.object(Connection, "request", stall):
        try:
            yield stalled
        finally:
            resumed.set()


class Blocking(unittest.TestCase):
    def test_unreachable_mirror_is_a_timeout(self) -> None:
        with self.assertRaises(TimeoutError):
            Client(nowhere, timeout=0.1).mirror()

    def test_with_block_reports_a_lost_lock(self) -> None:
        with self.assertRaises(LockLost), client.lock("lost", ttl=600) as lock:
            client.delete(lock.key)
            lock.wait()

    def test_held_lock_is_a_timeout(self) -> None:
        with client.lock("once", ttl=600, timeout=0), self.assertRaises(TimeoutError):
            client.lock("once", ttl=600, timeout=0)
        self.assertEqual(client.list("once.>"), [])

    def test_base_exception_in_apply_is_a_rejection(self) -> None:
        def apply(state: dict[str, Any]) -> None:
            if state.get("base.a") == "bad":
                raise asyncio.CancelledError

        with client.mirror("base.>", apply=apply) as mirror:
            with self.assertRaisesRegex(Unavailable, "rejected: CancelledError"):
                mirror.wait(client.put("base.a", "bad"))
            self.assertIn("rejected: CancelledError", mirror.stale)
            mirror.wait(client.put("base.a", "good"))
            self.assertEqual(mirror.stale, "")

    def test_mirror_is_a_mapping(self) -> None:
        with client.mirror("map.>") as mirror:
            self.assertIsInstance(mirror, Mapping)
            self.assertTrue(mirror and mirror in {mirror})
            mirror.wait(client.put("map.a", "1"))
            self.assertEqual((len(mirror), list(mirror.items()), mirror), (1, [("map.a", "1")], {"map.a": "1"}))

    def test_subject_form_turns_a_key_into_a_pattern(self) -> None:
        for key in ["odd.a b", "odd.a%20b", "odd.*"]:
            client.put(key, key)
            with client.mirror(subject_form(key)) as mirror:
                self.assertEqual(mirror.state(), {key: key})

    def test_silence_makes_a_mirror_stale(self) -> None:
        with client.mirror("silent.>") as mirror:
            self.assertEqual(mirror.stale, "")
            with mock.patch("watchcast.stream.time", monotonic=lambda: time.monotonic() + 60):
                self.assertIn("received nothing", mirror.stale)

    def test_close_ends_a_watch_in_another_thread(self) -> None:
        with client.watch("quiet.>") as watch:
            reader = threading.Thread(target=list, args=[watch])
            reader.start()
        reader.join()
        self.assertEqual(watch.stale, "closed")

    def test_watch_with_timeout(self) -> None:
        with client.watch("timed.>") as watch:
            with mock.patch("socket.getaddrinfo") as resolve:
                for timeout in 0, 0.01, 0.01:
                    self.assertRaises(TimeoutError, watch.next, timeout)
            resolve.assert_not_called()  # the connection is kept
            client.put("timed.a", "1")
            client.put("timed.a", "2")
            self.assertEqual([getattr(watch.next(60), "value"), next(watch).value], ["1", "2"])
        self.assertIsNone(watch.next(60))

    def test_watch_reads_ahead_within_bounds(self) -> None:
        eventually(threads_have_ended)
        with client.watch("ahead.>") as watch:
            self.assertRaises(TimeoutError, watch.next, 0)
            revisions = [client.put("ahead.a", "x" * 200_000) for _ in range(8)]
            eventually(threads_have_ended)
            self.assertEqual([next(watch).revision for _ in revisions], revisions)

    def test_abandoned_watch_ends_its_thread(self) -> None:
        watch = client.watch("quiet.>")
        with suppress(TimeoutError):
            watch.next(0)
        self.assertFalse(threads_have_ended())
        del watch
        eventually(threads_have_ended)


class Forks(unittest.TestCase):
    def in_child(self, check: Callable[[], object]) -> None:
        """Runs check after a fork in Python, and after one in C, which skips Python's hooks."""
        forks: list[Callable[[], int]] = [os.fork, ctypes.PyDLL(None).fork]
        for fork in forks:
            if not (child := fork()):
                signal.alarm(120)
                try:
                    os._exit(not check())
                finally:
                    os._exit(2)
            self.assertEqual(os.waitpid(child, 0)[1], 0)

    def test_child_leaves_leases_alone(self) -> None:
        with client.lock("fork.job", ttl=600) as lock, client.hold("fork.svc", "up", ttl=600) as hold:
            def leave() -> bool:
                with lock, hold:
                    return not lock.held and hold.wait()

            self.in_child(leave)
            self.assertEqual([entry.key for entry in client.list("fork.>")], [lock.key, hold.key])
            self.assertTrue(lock.held)

    def test_child_does_not_wait_for_a_write_in_flight(self) -> None:
        patient = Client(node, timeout=240)
        writer = threading.Thread(target=patient.put, args=["flying", "parent"])
        with first_put_stalls() as stalled:
            writer.start()
            stalled.wait()
            self.in_child(lambda: patient.put("flying", "child"))
        writer.join()

    def test_child_closes_only_its_own_copy(self) -> None:
        with client.watch("closing.>") as watch, client.mirror("closing.>") as mirror, self.assertNoLogs("watchcast"):
            def leave() -> bool:
                with watch, mirror:
                    return True

            self.in_child(leave)
            mirror.wait(client.put("closing.a", "1"))
            self.assertEqual(next(watch).key, "closing.a")

    def test_child_reports_under_its_own_key(self) -> None:
        states: list[object] = []
        with client.mirror("own.>", report="reports", apply=states.append) as mirror:
            eventually(lambda: client.list("reports.>"))
            parent = client.list("reports.>")[0].key

            def report() -> bool:
                with mirror:
                    mirror.wait(client.put("own.a", str(os.getpid())))
                    eventually(lambda: len(client.list("reports.>")) == 2)
                return states[-1] == {"own.a": str(os.getpid())}

            self.in_child(report)
            eventually(lambda: [entry.key for entry in client.list("reports.>")] == [parent])

    def test_watch_continues_in_both_processes(self) -> None:
        with client.watch("both.>") as watch:
            client.put("both.a", "1")
            client.put("both.a", "2")
            self.in_child(lambda: [next(watch).value, next(watch).value] == ["1", "2"])
            self.assertEqual([next(watch).value, next(watch).value], ["1", "2"])

    def test_watch_that_reads_ahead_continues_in_both_processes(self) -> None:
        with client.watch("threaded.>") as watch:
            self.assertRaises(TimeoutError, watch.next, 0)
            client.put("threaded.a", "1")
            self.in_child(lambda: client.put("threaded.a", "2") and next(watch).value + next(watch).value == "12")
            self.assertEqual([next(watch).value for _ in range(3)], ["1", "2", "2"])

    def test_fork_waits_for_the_resolver(self) -> None:
        resolve = socket.getaddrinfo
        entered, forking, resolved = threading.Event(), threading.Event(), threading.Event()

        def slowly(*arguments: Any) -> object:
            entered.set()
            forking.wait()
            resolved.set()
            return resolve(*arguments)

        with mock.patch("socket.getaddrinfo", slowly), mock.patch("watchcast.fork.MAX_DELAY", 60):
            with client.mirror("resolving.>", wait=False):
                entered.wait()
                os.register_at_fork(before=forking.set)  # runs before the package's hook
                self.in_child(resolved.is_set)


class Addresses(unittest.TestCase):
    def test_bare_ipv6_address_gets_advice(self) -> None:
        for url in "http://::1:8080", "https://fd00::1":
            with self.assertRaisesRegex(ValueError, "in brackets"):
                type(client)(url)

    def test_late_answer_ends_the_use_of_an_old_address(self) -> None:
        nodes = type(client)(node.replace("127.0.0.1", "kv.test"))._nodes
        resolve, answered, addresses = socket.getaddrinfo, threading.Event(), ["127.0.0.1", "127.0.0.2"]
        self.addCleanup(answered.set)

        def look_up(_: str, *arguments: Any) -> object:
            if len(addresses) == 1:
                answered.wait()
            return resolve(addresses.pop(0), *arguments)

        with mock.patch("socket.getaddrinfo", look_up):
            nodes.connect(nodes.current, 60)
            connection = nodes.connect(nodes.current, 60)
            self.assertTrue(nodes.is_current(connection))
            answered.set()
            eventually(lambda: not nodes.is_current(connection))


class CacheFile(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.addCleanup(eventually, threads_have_ended)
        self.file = pathlib.Path(directory.name, "keys")

    def test_option_is_a_path(self) -> None:
        paths: list[Any] = ["", True, 1]
        for path in paths:
            with self.assertRaisesRegex((TypeError, ValueError), "path of a file"):
                client.mirror("cached.>", cache=path)
        client.mirror("cached.>", cache=self.file).close()
        eventually(self.file.exists)

    def test_small_file_needs_little_memory(self) -> None:
        client.put("small.a", "1")
        client.mirror("small.>", cache=self.file).close()
        eventually(self.file.exists)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        with client.mirror("small.>", cache=self.file) as mirror:
            self.assertEqual(mirror.state(), {"small.a": "1"})
        self.assertLess(tracemalloc.get_traced_memory()[1], 10 << 20)

    def test_writes_pause_although_keys_change_during_each(self) -> None:
        writes, done = [], threading.Event()
        applied: dict[str, str] = {}

        def change_keys(descriptor: int) -> None:
            writes.append(descriptor)
            for value in "12":  # once the second is applied, the first is waiting to be saved
                client.put("busy.a", value)
                eventually(lambda: done.is_set() or applied.get("busy.a") == value)

        started = time.monotonic()
        with mock.patch("os.fsync", change_keys), client.mirror("busy.>", apply=applied.update, cache=self.file):
            count, seconds = len(writes), time.monotonic() - started
            done.set()
        self.assertLessEqual(count, 2 + seconds)

    def test_event_loop_does_not_read_the_file(self) -> None:
        readers, stat = set(), os.stat

        def record(path: Any, **options: Any) -> os.stat_result:
            if path == str(self.file):
                readers.add(threading.current_thread().name)
            return stat(path, **options)

        async def use() -> None:
            async with AsyncClient(nowhere).mirror("cached.>", wait=False, cache=self.file):
                pass

        with mock.patch("os.stat", record):
            asyncio.run(use())
        self.assertEqual(readers, {"watchcast"})


class RequestsInFlight(unittest.TestCase):
    def test_cancelled_requests_count_until_they_end(self) -> None:
        shared, resolve = AsyncClient(node), socket.getaddrinfo
        stalled, resumed = list[object](), threading.Event()
        self.addCleanup(resumed.set)

        def stall(*arguments: Any) -> object:
            stalled.append(arguments)
            resumed.wait()
            return resolve(*arguments)

        async def give_up(i: int) -> None:
            task = asyncio.create_task(shared.put(f"flight.{i}", ""))
            await asyncio.sleep(0)
            eventually(lambda: len(stalled) >= min(i + 1, 32))
            task.cancel()
            await asyncio.wait([task])

        eventually(threads_have_ended)
        with mock.patch("socket.getaddrinfo", stall):
            for i in range(50):
                asyncio.run(give_up(i))  # the limit also spans event loops
            self.assertEqual(sum(thread.name == "watchcast" for thread in threading.enumerate()), 32)
        resumed.set()
        eventually(threads_have_ended)
        self.assertLessEqual(len(asyncio.run(shared.list("flight.>"))), 32)


class Bursts(unittest.IsolatedAsyncioTestCase):
    """The tests block the event loop while they wait for the pool's threads."""

    def setUp(self) -> None:
        self.client, self.sent, self.reply = AsyncClient(node), list[str](), threading.Event()

        def put(key: str, *_: object, **__: object) -> None:
            self.sent.append(key)
            self.reply.wait()

        patch = mock.patch.object(Client, "put", side_effect=put)
        patch.start()
        self.addCleanup(patch.stop)
        self.addCleanup(eventually, threads_have_ended)
        self.addCleanup(self.reply.set)

    async def test_first_turn_starts_32_requests_and_the_next_all_others(self) -> None:
        self.reply.set()
        puts = asyncio.gather(*(self.client.put(f"k.{i}", "") for i in range(300)))
        for want in 32, 300:  # more would slow down the first turn, and fewer would make the burst wait for a busy loop
            await asyncio.sleep(0)
            eventually(threads_have_ended)
            self.assertCountEqual(self.sent, [f"k.{i}" for i in range(want)])
        await puts

    async def test_cancelling_does_not_search_the_queue(self) -> None:
        puts = [asyncio.create_task(self.client.put("k", "")) for _ in range(300)]
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        eventually(lambda: len(self.sent) == 32)
        compared = 0

        def equals(future: object, other: object) -> bool:
            nonlocal compared
            compared += 1
            return future is other

        with mock.patch.object(Future, "__eq__", equals):
            for put in reversed(puts):
                put.cancel()
            await asyncio.wait(puts)
        self.assertLess(compared, len(puts))
        self.reply.set()
        eventually(threads_have_ended)
        self.assertEqual(len(self.sent), 32)


class EarlyGets(unittest.IsolatedAsyncioTestCase):
    """A get on an idle connection starts in the event loop."""

    async def asyncSetUp(self) -> None:
        self.client = AsyncClient(node)
        await self.client.batch([Put("early.a", "1"), Put("early.b", "2"), Put("early.large", "x" * 300_000)])

    async def test_prompt_response_needs_no_thread(self) -> None:
        with mock.patch("watchcast.early.PATIENCE", 60), mock.patch("threading.Thread.start", side_effect=RuntimeError):
            eventually(threads_have_ended)
            for _ in range(2):
                self.assertEqual(await self.client.get("early.a"), client.get("early.a"))

    async def test_thread_finishes_any_other_without_a_second_request(self) -> None:
        for patience in 0, 60:
            with mock.patch("watchcast.early.PATIENCE", patience):
                with mock.patch.object(Connection, "send", autospec=True, side_effect=Connection.send) as send:
                    self.assertEqual((await self.client.get("early.large")).value, "x" * 300_000)
                    with self.assertRaises(NotFound):
                        await self.client.get("early.missing")
                    self.assertEqual((await self.client.get("early.a")).value, "1")
            self.assertEqual(send.call_count, 3)

    async def test_cancelled_get_leaves_no_response_for_the_next(self) -> None:
        task = asyncio.create_task(self.client.get("early.a"))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        self.assertEqual((await self.client.get("early.b")).value, "2")


class Cancellation(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.client = AsyncClient(node)
        self.addCleanup(eventually, threads_have_ended)

    async def test_waiting_lock(self) -> None:
        async with self.client.lock("waiting", ttl=600) as holder:
            task = asyncio.create_task(self.client.lock("waiting", ttl=600))
            while len(await self.client.list("waiting.>")) < 2:
                pass
            task.cancel()
            await asyncio.wait([task])
            self.assertEqual([entry.key for entry in client.list("waiting.>")], [holder.key])

    async def test_lease_that_was_just_acquired(self) -> None:
        calls: list[Awaitable[object]] = [self.client.lock("late.a", ttl=600), self.client.hold("late.b", "", ttl=600)]
        for opening in calls:
            task = asyncio.ensure_future(opening)
            await asyncio.sleep(0)
            eventually(lambda: client.list("late.>"))  # blocks the loop, so the task cannot receive its result
            task.cancel()
            await asyncio.wait([task])
            self.assertEqual((task.cancelled(), client.list("late.>")), (True, []))

    async def test_write_that_follows_a_cancellation_in_the_same_turn(self) -> None:
        await self.client.put("turn", "")
        with first_put_stalls() as stalled, mock.patch.object(Signal, "wait") as waiting:
            cancelled = asyncio.create_task(self.client.put("turn", "cancelled"))
            await asyncio.sleep(0)
            stalled.wait()
            later = asyncio.create_task(self.client.put("turn", "later"))
            asyncio.get_running_loop().call_soon(eventually, lambda: waiting.called or client.get("turn").value)
            cancelled.cancel()
            await asyncio.wait([cancelled])
        await later
        eventually(threads_have_ended)
        self.assertEqual(client.get("turn").value, "later")

    async def test_block_releases(self) -> None:
        inside = asyncio.Event()

        async def work() -> None:
            async with self.client.lock("block", ttl=600), self.client.mirror("block.>"):
                async for _ in self.client.watch("block.>", initial=True):
                    inside.set()

        task = asyncio.create_task(work())
        await inside.wait()
        task.cancel()
        await asyncio.wait([task])
        self.assertEqual(client.list("block.>"), [])

    async def test_watch_loses_no_event(self) -> None:
        async with self.client.watch("kept.>") as watch:
            for i in range(20):
                task = asyncio.create_task(watch.__anext__())
                await asyncio.sleep(0)
                client.put("kept.a", str(i))
                task.cancel()
                await asyncio.wait([task])
                self.assertEqual((await watch.__anext__()).value, str(i))

    async def test_watch_needs_one_thread(self) -> None:
        async with self.client.watch("live.>") as watch:
            with mock.patch("threading.Thread", wraps=threading.Thread) as thread:
                for _ in range(20):
                    waiting = asyncio.create_task(watch.__anext__())
                    await asyncio.sleep(0)
                    self.assertEqual(client.put("live.a", ""), (await waiting).revision)
            self.assertEqual(thread.call_count, 1)

    async def test_cancelled_waits_leave_nothing_behind(self) -> None:
        async with self.client.watch("quiet.>") as watch:
            for _ in range(200):
                with suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(watch.__anext__(), 0.0001)
            gc.collect()
            self.assertLess(sum(isinstance(o, asyncio.Future) for o in gc.get_objects()), 20)

    async def test_outage(self) -> None:
        down = AsyncClient(nowhere, timeout=240)
        for call in down.put("a", ""), down.lock("a"), down.hold("a", ""), down.watch(), down.mirror():
            with self.assertRaises(asyncio.TimeoutError) as raised:
                await asyncio.wait_for(call, 0.1)
            self.assertNotIsInstance(raised.exception, Unavailable)

    async def test_waits_leave_room_for_requests(self) -> None:
        watches = [await self.client.watch("many.>") for _ in range(40)]
        events = asyncio.gather(*(watch.__anext__() for watch in watches))
        await asyncio.gather(*(self.client.put("many.a", "1") for _ in range(100)))
        self.assertEqual({event.key for event in await events}, {"many.a"})


unittest.main(argv=sys.argv[:1], verbosity=2)
