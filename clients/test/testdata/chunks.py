"""Reads a chunked body that arrives in pieces of every size. See TestChunksInAnyPieces."""

import io
from types import SimpleNamespace
from typing import Any

from watchcast.connection import read_body

CHUNKS = [b"a", b"\r\n", b"0\r\n\r\n", b"b" * 300, b"\n"]
BODY = b"".join(b"%x%s\r\n%s\r\n" % (len(chunk), b";x=1" * (i % 2), chunk) for i, chunk in enumerate(CHUNKS))

for size in range(1, len(BODY) + 10):
    wire = io.BytesIO(BODY + b"0\r\n\r\nnot the body")
    response: Any = SimpleNamespace(chunked=True, fp=SimpleNamespace(read1=lambda _: wire.read(size)))
    parts = list(read_body(response))
    assert b"".join(parts) == b"".join(CHUNKS), (size, parts)
assert len(parts) == 1, parts
