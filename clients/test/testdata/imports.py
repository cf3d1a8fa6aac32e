"""Prints the modules that the package's threads import. The argument is the URL of a node."""

import contextlib
import sys
import threading
from typing import Any

from watchcast import Client, Rejected

imported: list[str] = []


def audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "import" and threading.current_thread().name == "watchcast":
        imported.append(arguments[0])


sys.addaudithook(audit)
client = Client(sys.argv[1])
with client.mirror("app.>", wait=False, apply=lambda state: 1 + state["größe"], report="status") as mirror:
    with contextlib.suppress(Rejected):
        mirror.wait()
print(imported, flush=True)
