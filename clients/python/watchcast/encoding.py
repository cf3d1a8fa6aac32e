"""Keys, values and durations as the HTTP API represents them.

Bytes that are not UTF-8 appear in strings as they do in os.environ: text.encode(errors="surrogateescape") returns them.
"""

from __future__ import annotations

import base64
import re
from datetime import datetime, timezone
from typing import Any
from urllib.parse import unquote

_EMPTY_TOKEN = re.compile(r"^\.|\.\.|\.\Z")
_RESERVED = re.compile("[\x00-\x20\x7f-\x9f%*>\udc80-\udcff]")
_ESCAPED_SPACE = re.compile("%C2%A0|%E1%9A%80|%E2%80%(?:8[0-9A]|A[89F])|%E2%81%9F|%E3%80%80|%EF%BB%BF")
_SECONDS = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9}


def subject_form(key: str) -> str:
    """Escapes a key or a prefix for use in a pattern: "a b" becomes "a%20b"."""
    escaped = _RESERVED.sub(lambda m: "".join(f"%{b:02X}" for b in m[0].encode(errors="surrogateescape")), key)
    return _EMPTY_TOKEN.sub(lambda m: m[0][:-1] + "%2E", escaped)


def canonical(pattern: str) -> str:
    """Unescapes non-ASCII whitespace, which is all that a pattern or a subject form can spell in two ways."""
    return _ESCAPED_SPACE.sub(lambda m: unquote(m[0]), pattern) if "%" in pattern else pattern


def check_pattern(match: object) -> str:
    if not isinstance(match, str):
        raise TypeError(f'the pattern is of type {type(match).__name__}; pass one string, such as "app.>"')
    return match


def key_of(line: dict[str, Any]) -> str:
    """Returns the key of a list entry or event."""
    key: str = line["key"]
    return unquote(key, errors="surrogateescape") if "%" in key else key


def prev_bytes_of(line: dict[str, Any]) -> bytes | None:
    """Returns the previous value in an event, or None if it has none."""
    if "prev_base64" in line:
        return base64.b64decode(line["prev_base64"])
    return line["prev_value"].encode() if "prev_value" in line else None


def bytes_of(line: dict[str, Any]) -> bytes | None:
    """Returns the value of a list entry or event, or None for a deletion."""
    if "base64" in line:
        return base64.b64decode(line["base64"])
    return line["value"].encode() if "value" in line else None


def value_fields(data: bytes) -> dict[str, str]:
    """Is the inverse of bytes_of."""
    try:
        return {"value": data.decode()}
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def format_duration(seconds: float) -> str:
    return f"{seconds:.3f}s"


def parse_duration(text: str | None) -> float | None:
    """Converts a duration such as 1m30.5s to seconds."""
    if not text:
        return None
    return sum(float(number) * _SECONDS.get(unit, 0) for number, unit in re.findall(r"([\d.]+)([^\d.]+)", text))


def parse_time(text: str | None) -> datetime | None:
    """Converts a time in UTC, which has more digits than fromisoformat accepts before Python 3.11."""
    if not text:
        return None
    seconds, _, fraction = text.rstrip("Z").partition(".")
    return datetime.fromisoformat(f"{seconds}.{fraction:0<6.6}").replace(tzinfo=timezone.utc)
