"""The patterns of a mirror, and how their keys merge. docs/reference/clients.md has the rules for all clients."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from itertools import combinations, takewhile
from typing import Any, NamedTuple, cast
from urllib.parse import unquote

from .encoding import canonical, check_pattern
from .values import Type, decode

MAX_LAYERS = 16
SEALED_PREFIX = b"watchcast-sealed:"
WILDCARDS = {"*": "[^.]+", ">": ".+"}  # as regular expressions

_NULL = re.compile(rb"([ \t\r\n]*null[ \t\r\n]*)?")  # of type json
_EMPTY_MAP = re.compile(rb"[ \t\r\n]*\{[ \t\r\n]*\}[ \t\r\n]*")


class Form(NamedTuple):
    """The type of a value, and the spelling of its key, which lists the dots that are inside a name, from the end."""

    type: Type | None = None
    spelling: str | None = None
    blank: bool = False
    """The value is a null that its file did not spell out."""
    opened_map: bool = False
    """The value was sealed, so it is a string, but layers treat it as the map that it holds."""


NO_FORM = Form()

Content = tuple[bytes, Form]
SortedKeys = Callable[[], list[str]]  # sorts only when called, which few lookups need


@dataclass
class Stored:
    """A value, which is never modified. A frozen class or a named tuple would be slower to create."""

    __slots__ = ("data", "revision", "layer", "checksum")
    data: bytes
    revision: int
    layer: int
    checksum: int  # of the write, for reports; 0 if it is from the cache file, or nothing needs it

    form = NO_FORM

    def with_form(self, form: Form) -> Stored:
        return self if form == self.form else _Formed(self.data, self.revision, self.layer, self.checksum, form)

    def over(self, below: Stored | None) -> Stored:
        """Takes what the form lacks from an overridden value, as a put does. Quotes mean a string without a type."""
        if not below or below.form == NO_FORM:
            return self
        is_quoted = len(self.data) >= 2 and self.data[:1] == self.data[-1:] == b'"'
        kind = self.form.type or (None if is_quoted or _is_null(below) else below.form.type)
        return self.with_form(Form(kind, self.form.spelling or below.form.spelling, self.form.blank))


@dataclass
class _Formed(Stored):
    """Only a value with a form spends memory on one."""

    __slots__ = ("form",)
    form: Form


def form_of(line: dict[str, Any]) -> Form:
    """Returns the form of a list entry or event."""
    return _shared_form(line.get("type"), line.get("spelling"), line.get("blank") is True)


_shared_form = lru_cache(Form)


class MergedState(dict[str, Any]):
    """The keys and values of a mirror with a list of patterns."""

    _stored_keys: dict[str, str]

    def stored_key(self, name: str) -> str:
        """Returns the key that provides a name, such as shop.db.port for db.port, or else the name."""
        return self._stored_keys.get(name, name)


class Layers:
    """Translates between stored keys, which is all that a mirror keeps, and the names that the application sees.

    In a list of patterns, a name lacks its pattern's prefix, and the last layer with that name provides it. With a
    string, the names are the stored keys. A null of type json also removes what earlier layers have under it. A blank
    changes nothing over an earlier value or map, and neither does {} over a map.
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

    def find(self, values: Mapping[str, Stored | None], name: object, keys: SortedKeys | None = None) -> Stored | None:
        """Returns the value of a name. Many calls can share keys, which must include all those of values."""
        if not isinstance(name, str):
            return None
        found = None
        for layer in range(len(self._prefixes)):
            if found and self._removes(values, layer, name, found.form):
                found = None
            stored = self._get(values, layer, name)
            if not stored or found and _yields(stored, found):
                continue
            if layer and _is_empty(stored) and self._has_map(values, layer, name, keys() if keys else sorted(values)):
                continue
            found = stored.over(found)
        return found

    def stored_key(self, values: Mapping[str, Stored], name: str) -> str:
        found = self.find(values, name)
        return self._prefixes[found.layer] + name if found else name

    def shows(self, values: Mapping[str, Stored], key: str) -> bool:
        """Reports whether the application sees a stored key."""
        found = self.find(values, self._name(key, values[key]))
        return found is not None and found.layer == values[key].layer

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
        merged: dict[str, Stored] = {}
        for key, stored in by_layer:
            name = self._name(key, stored)
            merged[name] = stored.over(merged[name]) if name in merged else stored
        if any(stored.layer and (_is_null(stored) or _is_empty(stored)) for stored in values.values()):
            keys = cache(lambda: sorted(values))
            return {name: found for name in merged if (found := self.find(values, name, keys))}
        return merged

    def decode(self, values: Mapping[str, Stored], typed: bool) -> dict[str, Any]:
        """Returns the state for the application. Without layers it is a plain dict, which serializers require."""
        merged = self.merge(values)
        state = {name: decode(stored.data, typed, stored.form.type) for name, stored in merged.items()}
        if self._merges:
            state = MergedState(state)
            state._stored_keys = {name: self._prefixes[stored.layer] + name for name, stored in merged.items()}
        return state

    def changed_names(self, old: Mapping[str, Stored], changes: Mapping[str, Stored | None]) -> set[str]:
        """Returns the names whose values or forms differ after some changes, in which None is a deletion."""
        changed = {key: new for key, new in changes.items() if content(new) != content(old.get(key))}
        if not self._merges:
            return set(changed)
        after = ChainMap(changed, cast(dict[str, Any], old))
        names = {self._name(key, new or old[key]) for key, new in changed.items()}
        if any(_is_removal(new) or _is_removal(old.get(key)) for key, new in changed.items()):
            names.update(self._name(key, stored) for key, stored in old.items())
        names.update({parent for name in names for parent in _parents(name)})  # a blank or {} depends on its keys
        keys = cache(lambda: sorted(after))
        return {name for name in names if content(self.find(old, name, keys)) != content(self.find(after, name, keys))}

    def _name(self, key: str, stored: Stored) -> str:
        return key[len(self._prefixes[stored.layer]):]

    def _get(self, values: Mapping[str, Stored | None], layer: int, name: str) -> Stored | None:
        stored = values.get(self._prefixes[layer] + name)
        return stored if stored and stored.layer == layer else None  # layers with a * may share a prefix

    def _removes(self, values: Mapping[str, Stored | None], layer: int, name: str, form: Form) -> bool:
        """Reports whether a layer removes a name that an earlier one has with this form."""
        for dot, parent in enumerate(_parents(name), 1):
            if _is_removal(self._get(values, layer, parent)) and not _is_inner_dot(form, dot):
                return True
        return False

    def _has_map(self, values: Mapping[str, Stored | None], layer: int, name: str, keys: list[str]) -> bool:
        """Reports whether an earlier layer has a key inside a name that no layer up to this one removes."""
        for earlier, prefix in enumerate(self._prefixes[:layer]):
            start, end = (bisect_left(keys, prefix + name + bound) for bound in "./")  # / sorts right after .
            for i in range(start, end):
                inner = keys[i][len(prefix):]
                stored = self._get(values, earlier, inner)
                if not stored or _is_inner_dot(stored.form, inner.count(".", len(name))):
                    continue
                if not any(self._removes(values, later, inner, stored.form) for later in range(earlier + 1, layer + 1)):
                    return True
        return False


def content(stored: Stored | None) -> Content | None:
    """Returns what makes a change."""
    return (stored.data, stored.form) if stored else None


def _is_null(stored: Stored) -> bool:
    return stored.form.type == "json" and bool(_NULL.fullmatch(stored.data))


def _is_removal(stored: Stored | None) -> bool:
    return stored is not None and _is_null(stored) and not stored.form.blank


def _is_empty(stored: Stored) -> bool:
    """Reports whether a value is a blank, or {} of type json."""
    return stored.form.blank or stored.form.type == "json" and bool(_EMPTY_MAP.fullmatch(stored.data))


def _yields(stored: Stored, below: Stored) -> bool:
    """Reports whether a value leaves the one below it in place: it is a blank, or {} over a JSON map."""
    return stored.form.blank or _is_empty(stored) and (below.form.opened_map or may_be_map(below.data, below.form.type))


def may_be_map(data: bytes, kind: Type | None) -> bool:
    """Reports whether a value is a JSON map, or is sealed and may open to one."""
    return kind != "string" and data.startswith(SEALED_PREFIX) or isinstance(decode(data, True, kind), dict)


def _is_inner_dot(form: Form, dot: int) -> bool:
    return str(dot) in (form.spelling or "").split(",")


def _parents(name: str) -> Iterator[str]:
    """Yields what precedes each dot of a name, from the last."""
    while "." in name:
        name = name.rpartition(".")[0]
        yield name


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
