"""Ends without closing a mirror that reports. The arguments are the URL of a node, and how the process ends."""

import multiprocessing
import os
import sys

from watchcast import Client

client, ending = Client(sys.argv[1]), sys.argv[2]
settings = client.mirror("app.>", report="status")


def await_reports(count: int) -> list[str]:
    settings.wait()
    while len(reports := client.list("status.>")) < count:
        pass
    return [report.key for report in reports]


own = await_reports(1)
if ending == "worker":
    worker = multiprocessing.get_context("fork").Process(target=await_reports, args=[2])
    worker.start()
    worker.join()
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
