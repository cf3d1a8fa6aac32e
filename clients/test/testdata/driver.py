"""Executes one command for each line of JSON on standard input. See driver_test.go.

The argument is the name of the client's class, Client or AsyncClient.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import signal
import subprocess
import sys
import threading
import time
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any

import watchcast
from watchcast import MergedState


async def done(result: Any) -> Any:
    """Returns the result of a call to either client."""
    return await result if inspect.isawaitable(result) else result


async def following(iterator: Any) -> Any:
    return await iterator.__anext__() if hasattr(iterator, "__anext__") else next(iterator)


def open_sealed(identity: str, key: str, value: str) -> str | bytes:
    if identity == "keep":
        return value
    print("opening", key, file=sys.stderr, flush=True)
    content = subprocess.check_output(["age", "-d", "-i", identity], input=b64decode(value.partition(":")[2]))
    keys, _, text = content.partition(b"\n")
    if key not in keys.decode().split(" "):
        raise ValueError("it was sealed for another key")
    return text


class Driver:
    client: Any
    copy: Any
    changes: Any
    events: Any
    states: list[dict[str, str]] = []
    failures = 0
    resumed: tuple[threading.Event, asyncio.Event]
    leases: dict[str, Any] = {}
    losses: dict[str, threading.Event] = {}

    def connect(self, urls: list[str], options: dict[str, Any]) -> None:
        self.client = getattr(watchcast, sys.argv[1])(urls, **options)

    async def get(self, key: str) -> dict[str, Any]:
        entry = await done(self.client.get(key))
        return {field: getattr(entry, field) for field in ("key", "value", "type", "revision", "ttl")}

    async def history(self, key: str) -> list[dict[str, Any]]:
        return [
            {"op": v.op, "value": v.value, "revision": v.revision, "author": v.author,
             "time": v.time and v.time.isoformat(), "type": v.type}
            for v in await done(self.client.history(key))
        ]

    def purge(self, key: str) -> Any:
        return self.client.delete(key, purge=True)

    async def entries(self, match: str) -> dict[str, Any]:
        return {entry.key: entry.value for entry in await done(self.client.list(match))}

    def put(self, key: str, value: Any, ttl: float | None = None) -> Any:
        return self.client.put(key, value, ttl=ttl)

    def typed(self, key: str, value: Any, kind: str, how: str) -> Any:
        if how == "batch":
            return self.client.batch([watchcast.Put(key, value, type=kind)])  # type: ignore[arg-type]
        if how == "cas":
            return self.client.compare_and_set(key, 0, value, type=kind, ttl=600)
        return self.client.put(key, value, type=kind)

    async def listed(self, match: str) -> dict[str, Any]:
        return {entry.key: {"value": entry.value, "type": entry.type} for entry in await done(self.client.list(match))}

    def readings(self) -> dict[str, Any]:
        assert self.copy.state() == {name: self.copy[name] for name in self.copy}
        return {name: {"value": value, "type": self.copy.type_of(name)} for name, value in self.copy.items()}

    def keep(self, key: str, value: Any, how: str) -> Any:
        if how == "batch":
            return self.client.batch([watchcast.Put(key, value, keep_ttl=True)])
        return self.client.put(key, value, keep_ttl=True, ttl=60 if how == "with a TTL" else None)

    def unchanged(self, match: str, since: int, key: str, value: Any) -> Any:
        return self.client.batch([watchcast.Unchanged(match, since), watchcast.Put(key, value)])

    async def interrupt(self, key: str, value: Any) -> None:
        """Starts a put, and gives it up at the signal SIGUSR2."""
        if isinstance(self.client, watchcast.Client):
            signal.signal(signal.SIGUSR2, signal.default_int_handler)
            with suppress(KeyboardInterrupt):
                self.client.put(key, value)
        else:
            task = asyncio.create_task(self.client.put(key, value))
            asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, task.cancel)
            await asyncio.wait([task])

    def cas(self, key: str, revision: int, value: Any) -> Any:
        return self.client.compare_and_set(key, revision, value)

    def delete(self, key: str) -> Any:
        return self.client.delete(key)

    def clear(self, match: str) -> Any:
        return self.client.delete_all(match)

    def batch(self, values: dict[str, Any], fence: str = "") -> Any:
        operations = [watchcast.Delete(k) if v is None else watchcast.Put(k, v) for k, v in values.items()]
        return self.client.batch(operations + ([self.leases[fence].fence()] if fence else []))

    async def watch(self, match: str, options: dict[str, Any] = {}) -> None:
        options = {name.replace("staleEvents", "stale_events"): value for name, value in options.items()}
        self.events = await done(self.client.watch(match, **options))

    async def event(self) -> dict[str, Any]:
        event = await following(self.events)
        return {"op": event.op, "key": event.key, "value": event.value, "revision": event.revision, "type": event.type}

    async def previous(self) -> dict[str, Any]:
        event = await following(self.events)
        data = None if event.prev_data is None else event.prev_data.hex()
        return {"op": event.op, "value": event.prev_value, "hex": data, "purged": event.prev_purged}

    def revision(self) -> Any:
        return self.events.revision

    def position(self) -> Any:
        return self.events.position

    def stale(self) -> Any:
        return self.events.stale

    async def mirror(self, match: str | list[str], options: dict[str, Any] = {}) -> None:
        if identity := options.pop("identity", ""):
            options["open_sealed"] = functools.partial(open_sealed, identity)
        self.copy = await done(self.client.mirror(match, **options))
        self.changes = self.copy.changes()

    async def report(self, match: str | list[str], prefix: str, name: str, options: dict[str, Any] = {}) -> None:
        def check(state: dict[str, str]) -> bool:
            for key, value in state.items():
                if value == "bad":
                    raise ValueError(f"{state.stored_key(key) if isinstance(state, MergedState) else key} is bad")
                if value == "hang":
                    print("hanging", file=sys.stderr, flush=True)
                    return False
            if self.failures:
                self.failures -= 1
                raise ConnectionError("the database is down")
            self.states.append(state)
            return True

        def apply(state: dict[str, str]) -> None:
            if not check(state):
                resumed.wait()

        async def apply_async(state: dict[str, str]) -> None:
            if not check(state):
                await resumed_async.wait()

        self.resumed = resumed, resumed_async = threading.Event(), asyncio.Event()
        blocking = isinstance(self.client, watchcast.Client)
        options = options | {"report": prefix, "name": name, "apply": apply if blocking else apply_async}
        await self.mirror(match, options)

    def resume(self) -> None:
        self.resumed[0].set()
        self.resumed[1].set()

    def fail(self, times: int) -> None:
        self.failures = times

    async def slow(self, match: str, options: dict[str, Any]) -> Any:
        await self.mirror(match, options | {"apply": lambda _: time.sleep(0.05)})
        return self.copy.state()

    def applied(self) -> dict[str, str]:
        return self.states[-1]

    def accepted(self) -> list[dict[str, str]]:
        return self.states

    async def changed(self) -> list[str]:
        return sorted(await following(self.changes))

    def origins(self) -> dict[str, str]:
        assert len(self.copy) == len(self.copy.state()) and all(name in self.copy for name in self.copy)
        return {name: f"{self.copy.stored_key(name)}={self.copy[name]}" for name in self.copy}

    def encoded(self) -> dict[str, str]:
        return {key: b64encode(value.encode(errors="surrogateescape")).decode() for key, value in self.copy.items()}

    async def next(self) -> Any:
        await following(self.changes)
        return self.copy.state()

    def peek(self) -> dict[str, Any]:
        return {"stale": self.copy.stale, "values": self.copy.state()}

    def wait(self, revision: int, timeout: float | None = None) -> Any:
        return self.copy.wait(revision, timeout)

    def close(self) -> Any:
        return self.copy.close()

    async def hold(self, key: str, value: str, ttl: float) -> None:
        lost = self.losses[key] = threading.Event()
        self.leases[key] = await done(self.client.hold(key, value, ttl=ttl, on_lost=lambda _: lost.set()))

    async def lock(self, name: str, ttl: float, timeout: float | None = None) -> Any:
        lost = self.losses[name] = threading.Event()
        self.leases[name] = await done(self.client.lock(name, ttl=ttl, timeout=timeout, on_lost=lambda _: lost.set()))
        return self.leases[name].key

    def held(self, name: str) -> Any:
        return self.leases[name].held

    async def lost(self, name: str) -> None:
        await asyncio.to_thread(self.losses[name].wait)
        raise self.leases[name].error or AssertionError("there is no error")

    def release(self, name: str) -> Any:
        return self.leases[name].release()


async def main() -> None:
    driver = Driver()
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, *arguments = json.loads(line)
        try:
            reply = {"result": await done(getattr(driver, command)(*arguments))}
        except (watchcast.Error, TimeoutError, TypeError, ValueError) as e:
            reply = {"error": type(e).__name__, "message": str(e)}
        print(json.dumps(reply), flush=True)


asyncio.run(main())
