"""The keys with a prefix as a tree. A list or an object may be one JSON value, or have a key for each of its parts."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from twistedkv.errors import Code, KVError

_NO_JSON: Final = object()  # This marks the absence of a JSON value, because None is itself a JSON value.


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


@dataclass(slots=True)
class SettingNode:
    """A key with the keys below it, or a part of a JSON value.

    Attributes:
        stored: the key's value; None if only keys below it exist.
        decoded: the part of a JSON value, if the node is one.
    """

    key: str
    stored: bytes | None = None
    decoded: object = _NO_JSON
    children: dict[str, SettingNode] = field(default_factory=dict)

    @classmethod
    def of(cls, prefix: bytes, values: Mapping[bytes, bytes]) -> SettingNode:
        """Return the root of the tree."""
        root = cls(prefix.decode(errors="replace"))
        for key, value in sorted(values.items()):
            node, path = root, key.removeprefix(prefix).decode(errors="replace")
            for name in re.finditer("[^/]+", path):
                node = node.children.setdefault(name[0], cls(root.key + path[: name.end()]))
            if node is not root and not path.endswith("/"):  # Consul stores folders as keys.
                node.stored = value
        return root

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

    def members(self) -> dict[str, SettingNode]:
        """Return the parts of an object. Keys below this one override the members of its JSON value."""
        content = self._json() if self.has_value else {}
        if not isinstance(content, dict):
            raise self.invalid("expected a JSON object")
        return {name: SettingNode(self.key, decoded=value) for name, value in content.items()} | self.children

    def items(self) -> list[SettingNode]:
        """Return the parts of a list: the keys with an index below this one, or else the items of its JSON value."""
        if indexes := sorted(filter(str.isdecimal, self.children), key=int):
            return [self.children[index] for index in indexes]
        content = self._json()
        if not isinstance(content, list):
            raise self.invalid("expected a JSON array")
        return [SettingNode(self.key, decoded=value) for value in content]

    def untyped(self) -> object:
        """Return the content as a JSON value if it is one, and otherwise as text."""
        if not self.children:
            content = self._json()
            return self.text() if content is _NO_JSON else content
        if all(map(str.isdecimal, self.children)):
            return [item.untyped() for item in self.items()]
        return {name: child.untyped() for name, child in self.children.items()}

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


def find_member(members: Mapping[str, SettingNode], name: str) -> SettingNode | None:
    """Return the member with a field's name, or else one that is spelled like ``pool-size`` or ``POOL_SIZE``."""
    similar = (node for other, node in members.items() if _normalized(other) == _normalized(name))
    return members.get(name) or next(similar, None)


def _normalized(name: str) -> str:
    return re.sub("[-. ]", "_", name.lower())
