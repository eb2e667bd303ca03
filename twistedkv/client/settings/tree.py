"""The keys with a prefix as a tree. A list or an object may be one JSON value, or have a key for each of its parts."""

import json
import math
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Final

from twistedkv.errors import Code, KVError

_NO_JSON: Final = object()  # This marks the absence of a JSON value, because None is itself a JSON value.
_JSON_START: Final = re.compile(r'\s*(?:[-\d"[{]|true|false|null|Infinity)')


class InvalidSettingsError(KVError, ValueError):
    """The stored settings do not fit their class. The message names each key with the reason.

    Attributes:
        problems: the reason for each key. If a check of a whole object has failed, the key is that object's prefix.
    """

    code = Code.INVALID_ARGUMENT

    def __init__(self, problems: dict[str, str]) -> None:
        super().__init__(problems)
        self.problems = problems
        reasons = "; ".join(f"{key!r}: {reason}" for key, reason in problems.items())
        self.text = f"invalid settings: {reasons}"  # type: ignore[misc]


class SettingsConflictError(InvalidSettingsError):
    """Keys contradict each other. Neither another type of a union nor a validator may accept them instead."""


@dataclass(slots=True)
class SettingNode:
    """A key with the keys below it, or a part of a JSON value.

    Attributes:
        stored: the key's value; None if only keys below it exist.
        decoded: the part of a JSON value, if the node is one.
        revision: the revision of the key's last change; 0 if it is unknown.
        children: the next level of the tree. Repeated and final slashes are ignored.
        paths: each stored key at any depth below this one, by the exact rest of its name.
        rival: a key with another value, whose name differs only in repeated slashes.
        usage: whether each key of the tree, and each name in a record's JSON value, has been read. All nodes share it.
    """

    key: str
    stored: bytes | None = None
    decoded: object = _NO_JSON
    revision: int = 0
    children: dict[str, SettingNode] = field(default_factory=dict)
    paths: dict[str, SettingNode] = field(default_factory=dict)
    rival: str = ""
    usage: dict[str, bool] = field(default_factory=dict, compare=False, repr=False)

    @classmethod
    def of(
        cls, prefix: bytes, values: Mapping[bytes, bytes], revisions: Mapping[bytes, int] | None = None
    ) -> SettingNode:
        """Return the root of the tree."""
        root = cls(prefix.decode(errors="replace"))

        @cache
        def ancestors(folder: str) -> list[tuple[SettingNode, int]]:
            """The nodes from the root to a folder, each with the position at which the rest of a path begins."""
            found = [(root, int(folder.startswith("/") and not prefix.endswith(b"/")))]
            for name in re.finditer("[^/]+", folder):
                node = found[-1][0].children.setdefault(name[0], cls(root.key + folder[: name.end()], usage=root.usage))
                found.append((node, name.end() + 1))
            return found

        for key in sorted(values):
            path = key.removeprefix(prefix).decode(errors="replace")
            folder, slash, name = path.rpartition("/")
            leaf = cls(root.key + path, values[key], revision=revisions[key] if revisions else 0, usage=root.usage)
            root.usage[leaf.key] = not (name or leaf.stored)  # An empty folder key needs no field.
            for node, start in ancestors(folder + slash) if path else ():
                if name or leaf.stored or "//" in f"/{path[start:]}":  # Consul stores a folder as an empty key.
                    node.paths[path[start:]] = leaf._in_place_of(node.paths.get(path[start:]))
            if name:
                node.children[name] = leaf._in_place_of(node.children.get(name))
        return root

    def _in_place_of(self, other: SettingNode | None) -> SettingNode:
        """Combine this key with one whose name differs only in repeated slashes."""
        if other is None:
            return self
        rival = other.rival if other.stored in (None, self.stored) else other.key
        return replace(self, children=other.children, paths=other.paths, rival=rival)

    @property
    def has_value(self) -> bool:
        return self.stored is not None or self.decoded is not _NO_JSON

    @property
    def is_null(self) -> bool:
        """Whether the value stands for None."""
        if self.children or self.stored is None:
            return not self.children and self.decoded is None
        # These are the spellings of null in YAML.
        return self.data().decode("utf-8-sig", "replace").strip() in ("", "null", "~")

    @property
    def has_empty_value(self) -> bool:
        return self.as_leaf().is_null or self._json() in ([], {})

    @property
    def is_list_with_gaps(self) -> bool:
        """Whether the keys below this one may be a list from which an item was deleted."""
        is_numbered = "0" in self.children and all(map(str.isdecimal, self.children))
        return is_numbered and (not self.has_value or self.has_empty_value) and self.json_type() is dict

    def invalid(self, reason: str) -> InvalidSettingsError:
        return InvalidSettingsError({self.key: reason})

    def conflict(self, reason: str) -> SettingsConflictError:
        return SettingsConflictError({self.key: reason})

    def as_leaf(self) -> SettingNode:
        """Return this node without the keys below it."""
        return replace(self, children={}, paths={}) if self.children or self.paths else self

    def absent(self, name: str) -> SettingNode:
        """Return a node for a key below this one that does not exist."""
        return SettingNode(f"{self.key.removesuffix('/')}/{name}" if self.key else name)

    def part(self, decoded: object) -> SettingNode:
        """Return a node for a part of this key's JSON value, or for its name."""
        return SettingNode(self.key, None, decoded, self.revision, usage=self.usage)

    def data(self) -> bytes:
        """Return the value as it is stored."""
        self.usage[self.key] = True
        if self.rival:
            raise self.conflict(f"{self.rival!r} has another value for this setting; delete one of the two keys")
        return self.text().encode() if self.stored is None else self.stored

    def text(self) -> str:
        """Return the value without the byte order mark and the final line breaks that editors add."""
        if self.stored is None:
            if not self.has_value:
                raise self.invalid("the key is missing")
            return self.decoded if isinstance(self.decoded, str) else json.dumps(self.decoded)
        try:
            return self.data().decode().removeprefix("\N{BYTE ORDER MARK}").rstrip("\r\n")  # utf-8-sig is slow.
        except UnicodeDecodeError:
            pass  # This error contains the value, so it must not become the context of the next one.
        raise self.invalid("expected UTF-8 text")

    def raw(self) -> object:
        """Return the text, or the part of a JSON value as it is."""
        return self.text() if self.decoded is _NO_JSON else self.decoded

    def members(self, *, has_leaves: bool = False, fields: Collection[str] = ()) -> dict[str, SettingNode]:
        """Return the parts of an object.

        Args:
            has_leaves: whether the members have no parts, so that a slash can only be a part of a name.
            fields: those of a record. Older keys may set those that the JSON value lacks, and other keys are unknown.
        """
        keys = {path: node.as_leaf() for path, node in self.paths.items()} if has_leaves else self.children
        return self._merged(dict, keys, set(map(_normalized, fields))) if self.has_value else keys

    def items(self) -> dict[str, SettingNode]:
        """Return the parts of a list by their index, in order. Keys whose name is not a number are ignored."""
        items = {name: node for name, node in self.children.items() if name.isdecimal()}
        if self.has_value or not items:
            items = self._merged(list, items)
        return {index: items[index] for index in sorted(items, key=int)}

    def _merged(self, kind: type, keys: dict[str, SettingNode], fields: Collection[str] = ()) -> dict[str, SettingNode]:
        """Return the parts of the JSON value, which the keys below this one override, unless they are older."""
        content = self._json()
        if kind is dict and isinstance(content, dict):
            parts = content
        elif kind is list and isinstance(content, list):
            parts = {str(index): part for index, part in enumerate(content)}
        elif not keys:
            raise self.invalid(f"expected a JSON {'array' if kind is list else 'object'}")
        elif self.has_empty_value:
            parts = {}
        else:
            raise self._conflict_with(next(iter(keys.values())))
        merged = {name: self.part(part) for name, part in parts.items()}
        for name in parts if fields else ():
            path = f"{self.key}/{name}"  # Another class of a union may already have read this name.
            self.usage[path] = self.usage.get(path) or _normalized(name) in fields
        for name, key in keys.items():
            part = merged.get(name)
            if part and not key.has_value:
                key = replace(key, decoded=part.decoded, revision=self.revision)
            elif fields and _normalized(name) not in fields:
                continue
            elif not (key.has_content_of(part) if part else fields and not self.has_empty_value):
                for each in key, *key.paths.values():
                    if each.stored is not None and each.revision < self.revision:
                        raise self._conflict_with(each)
            merged[name] = key
        return merged

    def has_content_of(self, other: SettingNode) -> bool:
        """Whether both nodes have the same value, and the same keys below them."""

        def content(node: SettingNode) -> object:
            below = {path: key.stored for path, key in node.paths.items()}
            return node.has_value and node.data().rstrip(b"\r\n"), below

        return content(self) == content(other)

    def _conflict_with(self, other: SettingNode) -> SettingsConflictError:
        return self.conflict(
            f"the value conflicts with keys such as {other.key!r}; delete either it or the keys below it with "
            "`tkv del`, or repeat `tkv import` with --prune"
        )

    def json_type(self) -> type:
        """Return the type that the content has in JSON. Keys are a list if their names count from 0."""
        if not (self.children or self.paths):
            return str if (content := self._json()) is _NO_JSON else type(content)
        if self.has_value and not self.has_empty_value:
            content = self._json()
            is_list = isinstance(content, list) and self.children and all(map(str.isdecimal, self.children))
            if not (is_list or isinstance(content, dict)):
                raise self._conflict_with(next(iter((self.paths or self.children).values())))
            return type(content)
        return list if self.children and self.children.keys() == set(map(str, range(len(self.children)))) else dict

    def untyped(self) -> object:
        """Return the content as a JSON value if it is one, and otherwise as text."""
        if not (self.children or self.paths):
            content = self._json()
            if isinstance(content, float) and math.isinf(content) and "Infinity" not in self.text():
                raise self.conflict("the number is too large for a float; declare it as str or as Decimal")
            return self.text() if content is _NO_JSON else content
        self.check_names()
        if self.json_type() is list:
            return [item.untyped() for item in self.items().values()]
        if self.is_list_with_gaps:
            raise self.conflict("the numbered keys have a gap; renumber them, or declare a list or a dict")
        return {name: member.untyped() for name, member in self.members().items()}

    def check_names(self) -> None:
        """Refuse the keys whose names :attr:`children` does not preserve."""
        if lost := [leaf.key for path, leaf in self.paths.items() if not path or path.startswith("/")]:
            advice = f"store {self.key!r} as one JSON value, or declare a type such as dict[str, str]"
            raise SettingsConflictError(dict.fromkeys(lost, f"a slash may be a part of a name; {advice}"))

    def texts(self) -> Iterator[str]:
        """Yield the values of this key and of the keys below it."""
        if self.stored is not None:
            yield self.stored.decode("utf-8-sig", "replace").strip()
        for child in self.children.values():
            yield from child.texts()

    def _json(self) -> object:
        if self.decoded is not _NO_JSON:
            return self.decoded
        text = self.text()
        try:
            return json.loads(text) if _JSON_START.match(text) else _NO_JSON  # A failure of the parser is slow.
        except ValueError, RecursionError:
            return _NO_JSON


def find_members(members: Mapping[str, SettingNode], fields: Mapping[str, bool]) -> dict[str, SettingNode]:
    """Return the member of each field that has one. It may be spelled like ``pool-size`` or ``POOL_SIZE``.

    A member with the exact name of a field belongs only to that field.

    Args:
        fields: whether each field has parts. If not, the keys below its key are ignored.
    """
    others: dict[str, list[SettingNode]] = {}
    for name, member in members.items():
        if name not in fields:
            others.setdefault(_normalized(name), []).append(member)
    found = {}
    for name, has_parts in fields.items():
        spellings = ([members[name]] if name in members else []) + others.get(_normalized(name), [])
        if spellings := spellings if has_parts else [each.as_leaf() for each in spellings if each.has_value]:
            found[name] = spellings[0] if len(spellings) == 1 else _agreeing(name, spellings)
    return found


def _agreeing(name: str, spellings: list[SettingNode]) -> SettingNode:
    """Return one of several spellings with the same content. A key overrides a part of an older JSON value."""
    chosen = next((node for node in spellings if node.stored is not None), spellings[0])
    for other in spellings:
        is_part = other.stored is None and other.has_value and not other.paths
        is_overridden = is_part and chosen.stored is not None and other.revision <= chosen.revision
        if not is_overridden and not other.has_content_of(chosen):
            raise other.conflict(f"{chosen.key!r} has other content for the field {name}; keep only one spelling")
    return chosen


def _normalized(name: str) -> str:
    return name.lower().replace("-", "_").replace(".", "_").replace(" ", "_")
