"""The keys with a prefix as a tree. A list or an object may be one JSON value, or have a key for each of its parts."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from twistedkv.errors import Code, KVError

_NO_JSON: Final = object()  # This marks the absence of a JSON value, because None is itself a JSON value.
# Versions such as 1.10 and hashes such as 12e345 are valid numbers, but the number does not preserve their text.
_NUMBER_OR_NAME: Final = re.compile(r"\d+\.\d+0|\d+[eE]\d+|NaN")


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


class AmbiguousKeyError(Exception):
    """A key has two possible meanings. Unlike after an invalid value, a union must not try its next type."""

    def __init__(self, key: str, reason: str) -> None:
        super().__init__(key, reason)
        self.key, self.reason = key, reason


@dataclass(slots=True)
class SettingNode:
    """A key with the keys below it, or a part of a JSON value.

    Attributes:
        stored: the key's value; None if only keys below it exist.
        decoded: the part of a JSON value, if the node is one.
        revision: the revision of the key's last change; 0 if it is unknown.
        children: the next level of the tree. Repeated and final slashes are ignored.
        paths: each stored key at any depth below this one, by the exact rest of its name.
    """

    key: str
    stored: bytes | None = None
    decoded: object = _NO_JSON
    revision: int = 0
    children: dict[str, SettingNode] = field(default_factory=dict)
    paths: dict[str, SettingNode] = field(default_factory=dict)

    @classmethod
    def of(
        cls, prefix: bytes, values: Mapping[bytes, bytes], revisions: Mapping[bytes, int] | None = None
    ) -> SettingNode:
        """Return the root of the tree."""
        root = cls(prefix.decode(errors="replace"))
        for key, value in sorted(values.items()):
            node, path = root, key.removeprefix(prefix).decode(errors="replace")
            leaf = cls(root.key + path, value, revision=revisions[key] if revisions else 0)
            if path:
                root._add_path(path if prefix.endswith(b"/") else path.removeprefix("/"), leaf)
            for name in re.finditer("[^/]+", path):
                node = node.children.setdefault(name[0], cls(root.key + path[: name.end()]))
                if name.end() < len(path):
                    node._add_path(path[name.end() + 1 :], leaf)
                else:
                    node.stored, node.revision = value, leaf.revision
        return root

    def _add_path(self, path: str, leaf: SettingNode) -> None:
        is_folder = not leaf.stored and leaf.key.endswith("/") and "//" not in f"/{path}"  # Consul stores such keys.
        if not is_folder:
            self.paths[path] = leaf

    @property
    def has_value(self) -> bool:
        return self.stored is not None or self.decoded is not _NO_JSON

    @property
    def is_null(self) -> bool:
        """Whether the value stands for None."""
        if self.children or self.stored is None:
            return not self.children and self.decoded is None
        # These are the spellings of null in YAML.
        return self.stored.decode("utf-8-sig", "replace").strip() in ("", "null", "~")

    @property
    def is_list_with_gaps(self) -> bool:
        """Whether the keys below this one may be a list from which an item was deleted."""
        return "0" in self.children and all(map(str.isdecimal, self.children)) and self.json_type() is dict

    def invalid(self, reason: str) -> InvalidSettingsError:
        return InvalidSettingsError({self.key: reason})

    def absent(self, name: str) -> SettingNode:
        """Return a node for a key below this one that does not exist."""
        return SettingNode(f"{self.key.removesuffix('/')}/{name}" if self.key else name)

    def text(self) -> str:
        """Return the value without the byte order mark and the final line breaks that editors add."""
        if not self.has_value:
            raise self.invalid("the key is missing")
        if self.stored is None:
            return self.decoded if isinstance(self.decoded, str) else json.dumps(self.decoded)
        with suppress(UnicodeDecodeError):
            return self.stored.decode("utf-8-sig").rstrip("\r\n")
        raise self.invalid("expected UTF-8 text")

    def raw(self) -> object:
        """Return the text, or the part of a JSON value as it is."""
        return self.text() if self.decoded is _NO_JSON else self.decoded

    def members(self, *, has_leaves: bool = False) -> dict[str, SettingNode]:
        """Return the parts of an object. Newer keys below this one override the members of its JSON value.

        Args:
            has_leaves: whether the members have no parts, so that a slash can only be a part of a name.
        """
        self._check_not_replaced()
        content = self._json() if self.has_value else {}
        if not isinstance(content, dict):
            raise self.invalid("expected a JSON object")
        decoded = {name: SettingNode(self.key, decoded=value) for name, value in content.items()}
        return decoded | (self.paths if has_leaves else self.children)

    def items(self) -> list[SettingNode]:
        """Return the parts of a list: the keys with an index below this one, or else the items of its JSON value."""
        self._check_not_replaced()
        if indexes := sorted(filter(str.isdecimal, self.children), key=int):
            return [self.children[index] for index in indexes]
        content = self._json()
        if not isinstance(content, list):
            raise self.invalid("expected a JSON array")
        return [SettingNode(self.key, decoded=value) for value in content]

    def json_type(self) -> type:
        """Return the type that the content has in JSON. Keys are a list if their names count from 0."""
        if self.children or self.paths:
            self._check_not_replaced()
            is_list = self.children and self.children.keys() == set(map(str, range(len(self.children))))
            return list if is_list else dict
        content = self._json()
        return str if content is _NO_JSON else type(content)

    def untyped(self) -> object:
        """Return the content as a JSON value if it is one, and otherwise as text."""
        kind = self.json_type()
        if self.children or self.paths:
            self.check_names()
            if kind is list:
                return [item.untyped() for item in self.items()]
            if self.is_list_with_gaps:
                raise AmbiguousKeyError(self.key, "this may be a mapping or a list with gaps; declare its type")
            members = self.members() if self.has_value and isinstance(self._json(), dict) else self.children
            return {name: child.untyped() for name, child in members.items()}
        if kind is float and self.stored is not None and _NUMBER_OR_NAME.fullmatch(self.text()):
            raise AmbiguousKeyError(self.key, "this may be a number or a string; declare it as float or as str")
        content = self._json()
        return self.text() if content is _NO_JSON else content

    def check_names(self) -> None:
        """Refuse the keys whose names :attr:`children` does not preserve."""
        for path, leaf in self.paths.items():
            if not path or path.startswith("/"):
                advice = f"store {self.key!r} as one JSON value, or declare a type such as dict[str, str]"
                raise AmbiguousKeyError(leaf.key, f"a slash may belong to a name or separate two names; {advice}")

    def _check_not_replaced(self) -> None:
        """Refuse a value that was put over the keys below it, which would otherwise hide it.

        An object and the keys that override its members may have one revision, as after an export and an import.
        """
        for leaf in self.paths.values() if self.revision else ():
            if leaf.revision < self.revision or (leaf.revision == self.revision and not isinstance(self._json(), dict)):
                reason = f"the value conflicts with keys such as {leaf.key!r}; delete either it or the keys below it"
                raise AmbiguousKeyError(self.key, reason)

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
        with suppress(ValueError, RecursionError):
            return json.loads(text)
        return _NO_JSON


def find_member(members: Mapping[str, SettingNode], name: str, fields: Collection[str] = ()) -> SettingNode | None:
    """Return the member with a field's name, which may be spelled like ``pool-size`` or ``POOL_SIZE``.

    Different values in several spellings are ambiguous, unless the exact name was written last.

    Args:
        fields: the names of all fields. A member with the exact name of another field belongs only to that field.
    """
    similar = (other for other in members if _normalized(other) == _normalized(name))
    found = [members[other] for other in similar if other == name or other not in fields]
    exact = members.get(name)
    if exact and all(other is exact or 0 < other.revision < exact.revision for other in found):
        return exact
    for one, other in pairwise(found):
        if (one.stored, one.decoded, one.paths) != (other.stored, other.decoded, other.paths):
            raise AmbiguousKeyError(one.key, f"{other.key!r} also sets the field {name}; keep only one spelling")
    return found[0] if found else None


def _normalized(name: str) -> str:
    return re.sub("[-. ]", "_", name.lower())
