"""usage: python3 -m watchcast URL[,URL...] PATTERN [FILE.json]

Prints the matching keys and values as JSON at each change, or keeps them in a file.
A new file is private, and no match leaves the file unchanged. To log in, set
WATCHCAST_HTTP_TOKEN_FILE, or WATCHCAST_HTTP_USER and WATCHCAST_HTTP_PASSWORD. SSL_CERT_FILE selects a custom CA.
"""

from __future__ import annotations

import json
import os
import stat
import sys
import tempfile
from contextlib import suppress

from .client import Client
from .encoding import value_fields
from .errors import Error


def printable(value: str) -> str | dict[str, str]:
    fields = value_fields(value.encode(errors="surrogateescape"))
    return fields.get("value", fields)


def save(file: str, text: str) -> None:
    """Replaces a file, so that readers never see a part of it. It keeps its mode and, if possible, its owner."""
    directory, name = os.path.split(os.path.abspath(file))
    descriptor, temporary = tempfile.mkstemp(".tmp", f".{name}.", directory)
    try:
        with open(descriptor, "w") as f:
            f.write(text)
            f.flush()
            os.fsync(descriptor)
            if hasattr(os, "fchown") and os.path.exists(file):
                copy_access(os.stat(file), descriptor)
        os.replace(temporary, file)
    finally:
        with suppress(OSError):
            os.remove(temporary)


def copy_access(previous: os.stat_result, descriptor: int) -> None:
    with suppress(OSError):
        os.fchown(descriptor, -1, previous.st_gid)
        os.fchown(descriptor, previous.st_uid, -1)  # only root may
    lost = 0 if os.fstat(descriptor).st_gid == previous.st_gid else stat.S_IRWXG  # another group must not gain access
    os.fchmod(descriptor, previous.st_mode & 0o777 & ~lost)


def main(urls: str, match: str, file: str | None = None) -> None:
    token = None
    if tokens := os.environ.get("WATCHCAST_HTTP_TOKEN_FILE"):
        try:
            with open(tokens, errors="surrogateescape") as f:
                token = f.readline()
        except OSError as e:  # the variable may hold the token itself
            raise OSError(f"cannot read the file in WATCHCAST_HTTP_TOKEN_FILE: {e.strerror}") from None
    user, password = os.environ.get("WATCHCAST_HTTP_USER"), os.environ.get("WATCHCAST_HTTP_PASSWORD", "")
    with Client(urls.split(","), token=token, user=user, password=password).mirror(match) as mirror:
        for _ in mirror.changes():
            state = {key: printable(value) for key, value in mirror.state().items()}
            text = json.dumps(state, sort_keys=True)
            if file is None:
                print(text, flush=True)
            elif state:
                save(file, text + "\n")
            else:
                print(f'watchcast: no keys match "{match}", so {file} stays unchanged', file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except (Error, OSError, ValueError) as e:
        sys.exit(f"watchcast: {e}")
    except KeyboardInterrupt:
        pass
