"""Prints how often the system's CAs are loaded. The arguments are the URL of a node, and the file with its CA."""

import os
import shutil
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from watchcast import Client

url, ca = sys.argv[1:]

with Client(url).mirror(wait=False) as mirror:
    while "CERTIFICATE_VERIFY_FAILED" not in mirror.stale:
        time.sleep(0.01)
    shutil.copy(ca, os.environ["SSL_CERT_FILE"])
    mirror.wait()

with mock.patch("ssl._create_default_https_context", wraps=ssl.create_default_context) as load:
    client = Client(url)
    watches = list(ThreadPoolExecutor(8).map(client.watch, 16 * [">"]))
print(load.call_count, flush=True)
