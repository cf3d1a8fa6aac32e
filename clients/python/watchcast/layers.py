"""The patterns of a mirror, and how their keys merge. docs/layers.md has the rules that all clients share."""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations, takewhile
from typing import Any, cast
from urllib.parse import unquote

from .encoding import canonical, check_pattern, decode

MAX_LAYERS = 16
WILDCARDS = {"*": "[^.]+", ">": ".+"}  # as regular expressions


@dataclass
class Stored:
    """A value, which is never modified. A frozen class or a named tuple would be slower to create."""

    __slots__ = ("data", "revision", "layer", "checksum")
    data: bytes
    revision: int
    layer: int
    checksum: int  # of the write, for reports; 0 if it is from the cache file, or nothing needs it


class MergedState(dict[str, Any]):
    """The keys and values of a mirror with a list of patterns."""

    _stored_keys: dict[str, str]

    def stored_key(self, name: str) -> str:
        """Returns the key that provides a name, such as shop.db.port for db.port, or else the name."""
        return self._stored_keys.get(name, name)


class Layers:
    """Translates between stored keys, which is all that a mirror keeps, and the names that the application sees.

    In a list of patterns, a name lacks its pattern's prefix, and the last layer with that name provides it. With a
    string, the names are the stored keys.
    """

    def __init__(self, match: str | Sequence[str]) -> None:
        self._merges = isinstance(match, (list, tuple))
        self.patterns = list(map(check_pattern, match)) if self._merges else [check_pattern(match)]
        if self._merges:
            _check(self.patterns)
        self._prefixes = [_prefix(pattern) if self._merges else "" for pattern in self.patterns]
        self._regex = re.compile("|".join(f"({_expression(pattern)})" for pattern in self.patterns))

    def __str__(self) -> str:
        return " ".join(self.patterns)

    def layer_of(self, subject: str) -> int:
        """Returns the index of the pattern that matches a key in subject form, or raises ValueError."""
        found = self._regex.fullmatch(canonical(subject))
        if not (found and found.lastindex):
            raise ValueError(f"the key {subject} does not match {self}")
        return found.lastindex - 1

    def find(self, values: Mapping[str, Stored | None], name: object) -> str | None:
        """Returns the stored key that provides a name."""
        if isinstance(name, str):
            for layer in reversed(range(len(self._prefixes))):
                key = self._prefixes[layer] + name
                if (stored := values.get(key)) and stored.layer == layer:  # layers with a * may share a prefix
                    return key
        return None

    def shows(self, values: Mapping[str, Stored], key: str) -> bool:
        """Reports whether the application sees a stored key."""
        return self.find(values, self._name(key, values[key])) == key

    def empty_layers(self, values: Mapping[str, Stored]) -> list[str]:
        """Returns the patterns of a list that match no key."""
        if not self._merges:
            return []
        used = {stored.layer for stored in values.values()}
        return [pattern for layer, pattern in enumerate(self.patterns) if layer not in used]

    def merge(self, values: Mapping[str, Stored]) -> Mapping[str, Stored]:
        """Returns the values by name. The result may be the argument itself."""
        if not self._merges:
            return values
        by_layer = sorted(values.items(), key=lambda item: item[1].layer)
        return {self._name(key, stored): stored for key, stored in by_layer}

    def decode(self, values: Mapping[str, Stored], typed: bool) -> dict[str, Any]:
        """Returns the state for the application. Without layers it is a plain dict, which serializers require."""
        merged = self.merge(values)
        state = {name: decode(stored.data, typed) for name, stored in merged.items()}
        if self._merges:
            state = MergedState(state)
            state._stored_keys = {name: self._prefixes[stored.layer] + name for name, stored in merged.items()}
        return state

    def changed_names(self, old: Mapping[str, Stored], changes: Mapping[str, Stored | None]) -> set[str]:
        """Returns the names whose values differ after some changes, in which None is a deletion."""
        changed = {key: new for key, new in changes.items() if _data(new) != _data(old.get(key))}
        if not self._merges:
            return set(changed)
        after = ChainMap(changed, cast(dict[str, Any], old))
        names = {self._name(key, new or old[key]) for key, new in changed.items()}
        return {name for name in names if self._data(old, name) != self._data(after, name)}

    def _name(self, key: str, stored: Stored) -> str:
        return key[len(self._prefixes[stored.layer]):]

    def _data(self, values: Mapping[str, Stored | None], name: str) -> bytes | None:
        return None if (key := self.find(values, name)) is None else _data(values[key])


def _check(patterns: list[str]) -> None:
    if not patterns:
        raise ValueError('the list of patterns is empty; pass at least one, such as "app.>"')
    if len(patterns) > MAX_LAYERS:
        raise ValueError(
            f"there are {len(patterns)} patterns, and the limit is {MAX_LAYERS}; combine some with a wildcard"
        )
    for pattern in patterns:
        if WILDCARDS.keys().isdisjoint(pattern.split(".")):
            raise ValueError(f'"{pattern}" is a single key; a layer is a pattern such as "{pattern or "app"}.>"')
    for a, b in combinations(patterns, 2):
        if _overlap(canonical(a).split("."), canonical(b).split(".")):
            raise ValueError(f'"{a}" and "{b}" overlap; drop or narrow one, so that no key matches both')


def _overlap(a: list[str], b: list[str]) -> bool:
    for x, y in zip(a, b):
        if ">" in (x, y):
            return True
        if x != y and "*" not in (x, y):
            return False
    return len(a) == len(b)


def _prefix(pattern: str) -> str:
    tokens = takewhile(lambda token: token not in WILDCARDS, pattern.split("."))
    return unquote("".join(token + "." for token in tokens), errors="surrogateescape")


def _expression(pattern: str) -> str:
    return r"\.".join(WILDCARDS.get(token) or re.escape(token) for token in canonical(pattern).split("."))


def _data(stored: Stored | None) -> bytes | None:
    return stored.data if stored else None
