"""Prints the value of a key at each change, in a process and in its child. The argument is the URL of a node."""

import os
import sys

from watchcast import Mirror

mirror = Mirror(sys.argv[1], "app.>")
name = "parent" if os.fork() else "child"
for _ in mirror.changes():
    print(name, mirror["app.a"], flush=True)
    if mirror["app.a"] == "end":
        break
