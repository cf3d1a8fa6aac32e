"""Ends without closing a mirror that reports. The arguments are the URL of a node, and how the process ends."""

import multiprocessing
import os
import sys
import threading
import traceback

from watchcast import Client

client, ending = Client(sys.argv[1]), sys.argv[2]
settings = client.mirror("app.>", report="status")


def await_reports(count: int) -> list[str]:
    settings.wait()
    while len(reports := client.list("status.>")) < count:
        pass
    return [report.key for report in reports]


def outlive_main_thread() -> None:
    threading.main_thread().join()
    try:
        assert len(client.list("status.>")) == 2, "the report must last as long as the worker's threads"
        settings.wait(client.put("app.a", ""))
    except Exception:
        traceback.print_exc()
        os._exit(1)


def work() -> None:
    await_reports(2)
    if ending == "worker's thread":
        threading.Thread(target=outlive_main_thread).start()
    elif ending == "worker's crash":
        raise RuntimeError("crashed")


own = await_reports(1)
if ending.startswith("worker"):
    worker = multiprocessing.get_context("fork").Process(target=work)
    try:
        raise RuntimeError("the worker inherits this error, but does not fail with it")
    except RuntimeError:
        worker.start()
    worker.join()
    if ending == "worker's crash":
        sys.exit()
    assert worker.exitcode == 0
elif ending == "fork":
    if not os.fork():
        await_reports(2)
        sys.exit()
    os.wait()
elif ending == "exit":
    sys.exit()
elif ending == "crash":
    raise RuntimeError("crashed")
assert [report.key for report in client.list("status.>")] == own, "a child must delete its report, and no other"
