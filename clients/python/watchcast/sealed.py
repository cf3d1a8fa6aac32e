"""Opens sealed values just before the application gets them, so that cache files and reports hold no clear text."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from .encoding import subject_form
from .layers import SEALED_PREFIX, Layers, Stored, may_be_map

EMBEDDED = SEALED_PREFIX + b"YWdlLWVuY3J5cHRpb24"  # with the start of an age file, which a mere mention lacks
MAX_SUSPECTS = 3  # keys that a rejection names
ONLY_IN_LOG = "the reason is only in the consumer's log, because it may quote a sealed value"

OpenSealed = Callable[[str, str], "str | bytes"]


@dataclass(frozen=True)
class Rejection:
    """Why a state was not applied."""

    reason: str
    """For stale and the report, which others can read."""
    logged: str
    error: BaseException | None = None
    """Its traceback is logged."""


def holds_sealed(data: bytes) -> bool:
    """Reports whether a value is sealed, or contains one that is, as a list or a URL may."""
    return SEALED_PREFIX in data and (data.startswith(SEALED_PREFIX) or EMBEDDED in data)


class Opener:
    """Opens successive states, and passes only new values to the application's function."""

    def __init__(self, layers: Layers, open_sealed: OpenSealed | None) -> None:
        if not (open_sealed is None or callable(open_sealed)):
            raise TypeError("open_sealed is not a function; pass one that accepts a key and its sealed value")
        self.failure: Rejection | None = None  # of the last state
        self._layers, self._open_sealed = layers, open_sealed
        self._results: dict[tuple[str, bytes], bytes] = {}  # of the last state, by key and sealed value

    def open(self, values: dict[str, Stored]) -> dict[str, Stored]:
        """Returns a state in clear text, apart from overridden keys. If that is impossible, it sets failure."""
        earlier, self._results, self.failure = self._results, {}, None
        opened = {}
        for key, stored in values.items():
            if not holds_sealed(stored.data) or not self._layers.shows(values, key):
                continue
            clear = earlier.get((key, stored.data))
            if clear is None and not self.failure:
                clear = self._open_value(key, stored.data)
            if clear is not None:
                self._results[key, stored.data] = clear
                if clear != stored.data:
                    form = stored.form._replace(type="string", opened_map=may_be_map(clear, stored.form.type))
                    opened[key] = replace(stored, data=clear).with_form(form)
        return values | opened if opened else values

    def explain(self, error: BaseException, changed: Iterable[str]) -> Rejection:
        """Returns the rejection for an error of apply with the last state, in which some keys have changed.

        Masking is enough only for the log: it misses parts of values, and would let a writer test guesses.
        """
        text = _describe(error)
        secrets = [clear for (_, sealed), clear in self._results.items() if clear != sealed]
        if not secrets:
            return Rejection(text, text, error)
        for secret in sorted(secrets, key=len, reverse=True):  # one may contain another
            if plain := secret.decode(errors="surrogateescape").strip():
                text = text.replace(plain, "[sealed]").replace(repr(plain)[1:-1], "[sealed]")
        keys = sorted(map(subject_form, changed))
        more = f" and {len(keys) - MAX_SUSPECTS} more" if len(keys) > MAX_SUSPECTS else ""
        suspects = f"changed keys: {', '.join(keys[:MAX_SUSPECTS])}{more}; " if keys else ""
        return Rejection(suspects + ONLY_IN_LOG, suspects + text)

    def _open_value(self, key: str, data: bytes) -> bytes | None:
        subject = f"cannot open the sealed value of {subject_form(key)}"
        if not self._open_sealed:
            reason = subject + "; pass open_sealed to the mirror"
            self.failure = Rejection(reason, reason)
            return None
        try:
            clear = self._open_sealed(key, data.decode(errors="surrogateescape"))
            if not isinstance(clear, (str, bytes)):
                raise TypeError(f"open_sealed returned {type(clear).__name__}; return str or bytes")
            return clear.encode(errors="surrogateescape") if isinstance(clear, str) else clear
        except (Exception, SystemExit) as e:
            self.failure = Rejection(f"{subject}; {ONLY_IN_LOG}", f"{subject}: {_describe(e)}")
            return None


def _describe(error: BaseException) -> str:
    return repr(error) if isinstance(error, (KeyError, SystemExit)) or not str(error) else str(error)
