"""Runs the driver with clocks that run at $CLOCK_RATE, and that have missed a sleep of the host.

The file in $CLOCK_JUMP holds the seconds that only the wall clock has counted.
"""

import os
import runpy
import time
from pathlib import Path
from unittest import mock

monotonic, wall, rate = time.monotonic, time.time, float(os.environ["CLOCK_RATE"])
jump = Path(os.environ["CLOCK_JUMP"])

with mock.patch("time.monotonic", lambda: rate * monotonic()):
    with mock.patch("time.time", lambda: wall() + float(jump.read_text() or 0)):
        runpy.run_path("testdata/driver.py", run_name="__main__")
