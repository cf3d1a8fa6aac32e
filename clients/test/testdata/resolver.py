"""Runs the driver with a resolver for n1.test, n2.test and so on, which stand for 127.0.0.1, 127.0.0.2 and so on.

The file in $DNS_FAULT changes its answers; see TestFailoverWithoutDNS.
"""

import os
import runpy
import socket
import threading
from pathlib import Path
from typing import Any
from unittest import mock

import watchcast.resolver

resolve = socket.getaddrinfo
watchcast.resolver.NSSWITCH = Path(os.environ["NSSWITCH"])
if "DNS_IS_NEVER_LATE" in os.environ:
    watchcast.resolver.FALLBACK_DELAY = 60


def look_up(host: str, *arguments: Any) -> object:
    fault = Path(os.environ["DNS_FAULT"]).read_text()
    os.write(2, f"looked up {host}\n".encode())
    if fault == "silent":
        threading.Event().wait()
    if fault:
        raise socket.gaierror(socket.EAI_NONAME if fault == "removed" else socket.EAI_AGAIN, fault)
    return resolve(f"127.0.0.{host[1]}", *arguments)


with mock.patch("socket.getaddrinfo", look_up):
    runpy.run_path("testdata/driver.py", run_name="__main__")
