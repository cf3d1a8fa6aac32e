"""Times one operation for the benchmark `interfaces`; see interfaces_programs.go."""

import asyncio
import http.client
import sys
import time
from typing import Awaitable, Callable, Iterable
from urllib.parse import urlsplit

import watchcast

kind, url, prefix, seconds = sys.argv[1:]
address = urlsplit(url)


async def report(operation: Callable[[], Awaitable[object]]) -> None:
    await operation()  # connects
    began, calls = time.perf_counter(), 0
    while calls == 0 or time.perf_counter() - began < float(seconds):
        await operation()
        calls += 1
    print(f"{(time.perf_counter() - began) / calls:.9f}", flush=True)


def report_changes(is_last: Iterable[bool]) -> None:
    began = time.process_time()
    print(0, flush=True)
    for _ in filter(None, is_last):
        print(f"{time.process_time() - began:.9f}", flush=True)
        began = time.process_time()


async def main() -> None:
    if kind == "asyncio":
        async_client = watchcast.AsyncClient(url)
        await report(lambda: async_client.get(prefix + "0"))
    elif kind == "bare":
        connection = http.client.HTTPConnection(address.netloc)

        async def get() -> None:
            connection.request("GET", f"/v1/kv/{prefix}0")
            connection.getresponse().read()

        await report(get)
    elif kind == "mirror":
        client = watchcast.Client(url)

        async def mirror() -> None:
            client.mirror(prefix + ">").close()

        await report(mirror)
    elif kind == "mirror-changes":
        changes = watchcast.Client(url).mirror(prefix + ">").changes()
        next(changes)  # all keys
        report_changes(prefix + "last" in keys for keys in changes)
    else:
        import etcd3

        etcd = etcd3.client(address.hostname, address.port, grpc_options=[("grpc.max_receive_message_length", -1)])

        async def get_and_watch() -> object:
            values = {meta.key: value for value, meta in etcd.get_prefix(prefix)}
            _, cancel = etcd.watch_prefix(prefix)
            cancel()
            return values

        if kind == "etcd3":
            await report(get_and_watch)
        else:
            copy, last = {}, (prefix + "last").encode()

            def apply(event: etcd3.events.Event) -> bool:
                key: bytes = event.key
                copy[key] = event.value
                return key == last

            report_changes(map(apply, etcd.watch_prefix(prefix)[0]))


asyncio.run(main())
