"""The keys with a prefix as a tree. A list or an object may be one JSON value, or have a key for each of its parts.

Keys that are ambiguous or do not fit their type are read by the *lenient* rules, with a warning: each slash separates
names, keys replace what a JSON value has in their place, numbered keys are a list, and a union tries its types in
order. These are the rules of release 1.1, so that its settings still load.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Final

from twistedkv.errors import Code, KVError

_NO_JSON: Final = object()  # This marks the absence of a JSON value, because None is itself a JSON value.
_JSON_START: Final = re.compile(r'\s*(?:[-\d"[{]|true|false|null|NaN|Infinity)')
# Versions such as 1.10 and hashes such as 12e345 are valid numbers, but the number does not preserve their text.
_NUMBER_OR_NAME: Final = re.compile(r"\d+\.\d+0|\d+[eE]\d{3,}|\d{4,}[eE]\d+|NaN")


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
class SettingFindings:
    """What the readers of one tree have noticed, by key."""

    warnings: dict[str, str] = field(default_factory=dict)
    lists: set[str] = field(default_factory=set)  # The keys that were read as a list without being declared as one.
    mappings: set[str] = field(default_factory=set)  # The same for folders that were read as a mapping.
    lenient: set[str] = field(default_factory=set)  # The folders to which the lenient rules were applied.

    def warn(self, key: str, reason: str) -> None:
        self.warnings.setdefault(key, reason)


@dataclass(slots=True)
class SettingNode:
    """A key with the keys below it, or a part of a JSON value.

    Attributes:
        stored: the key's value; None if only keys below it exist.
        decoded: the part of a JSON value, if the node is one.
        revision: the revision of the key's last change; 0 if it is unknown.
        children: the next level of the tree. Repeated and final slashes are ignored.
        paths: each stored key at any depth below this one, by the exact rest of its name.
        is_lenient: whether the lenient rules apply to this node and all below it. It then has no ``paths``.
    """

    key: str
    findings: SettingFindings
    stored: bytes | None = None
    decoded: object = _NO_JSON
    revision: int = 0
    children: dict[str, SettingNode] = field(default_factory=dict)
    paths: dict[str, SettingNode] = field(default_factory=dict)
    is_lenient: bool = False

    @classmethod
    def of(
        cls, prefix: bytes, values: Mapping[bytes, bytes], revisions: Mapping[bytes, int] | None = None
    ) -> SettingNode:
        """Return the root of the tree."""
        root = cls(prefix.decode(errors="replace"), SettingFindings())

        @cache
        def ancestors(folder: str) -> list[tuple[SettingNode, int]]:
            """The nodes from the root to a folder, each with the position at which the rest of a path begins."""
            found = [(root, int(folder.startswith("/") and not prefix.endswith(b"/")))]
            for name in re.finditer("[^/]+", folder):
                node = found[-1][0].children.setdefault(name[0], cls(root.key + folder[: name.end()], root.findings))
                found.append((node, name.end() + 1))
            return found

        for key in sorted(values):
            path = key.removeprefix(prefix).decode(errors="replace")
            folder, slash, name = path.rpartition("/")
            leaf = cls(root.key + path, root.findings, values[key], revision=revisions[key] if revisions else 0)
            for node, start in ancestors(folder + slash) if path else ():
                if name or leaf.stored or "//" in f"/{path[start:]}":  # Consul stores a folder as an empty key.
                    node.paths[path[start:]] = leaf
            if name:
                if other := node.children.get(name):  # Its key differs only in repeated slashes.
                    leaf.children, leaf.paths = other.children, other.paths
                node.children[name] = leaf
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

    @property
    def has_empty_value(self) -> bool:
        return self.as_leaf().is_null or self._json() in ([], {})

    @property
    def is_list_with_gaps(self) -> bool:
        """Whether the keys below this one may be a list from which an item was deleted."""
        return "0" in self.children and all(map(str.isdecimal, self.children)) and self.json_type() is dict

    def invalid(self, reason: str) -> InvalidSettingsError:
        return InvalidSettingsError({self.key: reason})

    def as_leaf(self) -> SettingNode:
        """Return this node without the keys below it."""
        return replace(self, children={}, paths={}) if self.children or self.paths else self

    def absent(self, name: str) -> SettingNode:
        """Return a node for a key below this one that does not exist."""
        return SettingNode(f"{self.key.removesuffix('/')}/{name}" if self.key else name, self.findings)

    def part(self, decoded: object) -> SettingNode:
        """Return a node for a part of this key's JSON value, or for its name."""
        return SettingNode(self.key, self.findings, None, decoded, self.revision, is_lenient=self.is_lenient)

    def make_lenient(self) -> None:
        if self.children or self.paths:
            self.findings.lenient.add(self.key)
        nodes = [self]
        for node in nodes:
            if node.children:
                node.decoded = _NO_JSON
            node.is_lenient, node.paths = True, {}
            nodes.extend(node.children.values())

    def mark_ambiguous(self, reason: str) -> None:
        if not self.is_lenient:
            self.findings.warn(self.key, reason)
            self.make_lenient()

    def last_strict_node(self, key: str) -> SettingNode:
        """Return the last node on the path to a key that is not lenient."""
        node = self
        for name in re.findall("[^/]+", key.removeprefix(self.key)):
            if (child := node.children.get(name)) is None or child.is_lenient:
                break
            node = child
        return node

    def note_inferred(self, content: object) -> object:
        """Note whether content of an undeclared type is a list or a mapping, and return it."""
        if type(content) is list and (self.children or self.stored):
            self.findings.lists.add(self.key)
        elif type(content) is dict and self.children:
            self.findings.mappings.add(self.key)
        return content

    def text(self) -> str:
        """Return the value without the byte order mark and the final line breaks that editors add."""
        if self.stored is None:
            if not self.has_value:
                raise self.invalid("the key is missing")
            return self.decoded if isinstance(self.decoded, str) else json.dumps(self.decoded)
        try:
            return self.stored.decode().removeprefix("\N{BYTE ORDER MARK}").rstrip("\r\n")  # utf-8-sig is slow.
        except UnicodeDecodeError:
            pass  # This error contains the value, so it must not become the context of the next one.
        raise self.invalid("expected UTF-8 text")

    def raw(self) -> object:
        """Return the text, or the part of a JSON value as it is."""
        return self.text() if self.decoded is _NO_JSON else self.decoded

    def members(self, *, has_leaves: bool = False, is_record: bool = False) -> dict[str, SettingNode]:
        """Return the parts of an object. Newer keys below this one override the parts of its JSON value at any depth.

        Args:
            has_leaves: whether the members have no parts, so that a slash can only be a part of a name.
            is_record: whether the members are fields, so that older keys may set those that the JSON value lacks.
        """
        content = self._json() if self.has_value else {}
        if not (is_record and isinstance(content, dict)):
            self._check_overrides(self.paths.values())
        if not isinstance(content, dict):
            raise self.invalid("expected a JSON object")
        members = {name: self.part(part) for name, part in content.items()}
        keys = {path: node.as_leaf() for path, node in self.paths.items()} if has_leaves else dict(self.children)
        for name in filter(keys.__contains__, content):
            if keys[name].has_value or content[name] is None:
                self._check_overrides([keys[name], *keys[name].paths.values()])
            elif not keys[name].is_lenient:
                keys[name] = replace(keys[name], decoded=content[name], revision=self.revision)
        if self.is_lenient:
            return (members if self.has_value else {}) | self.children
        return members | keys

    def items(self) -> list[SettingNode]:
        """Return the parts of a list: the keys with an index below this one, or else the items of its JSON value."""
        self._check_overrides(self.paths.values())
        if indexes := sorted(filter(str.isdecimal, self.children), key=int):
            return [self.children[index] for index in indexes]
        content = self._json()
        if not isinstance(content, list):
            raise self.invalid("expected a JSON array")
        return [SettingNode(self.key, self.findings, decoded=value, is_lenient=self.is_lenient) for value in content]

    def json_type(self) -> type:
        """Return the type that the content has in JSON. Keys are a list if their names count from 0."""
        if self.children or self.paths:
            if self.has_value and isinstance(content := self._json(), dict) and content:
                return dict
            self._check_overrides(self.paths.values())
            is_list = self.children and self.children.keys() == set(map(str, range(len(self.children))))
            return list if is_list else dict
        content = self._json()
        return str if content is _NO_JSON else type(content)

    def untyped(self) -> object:
        """Return the content as a JSON value if it is one, and otherwise as text."""
        if (self.children or self.paths) and (parts := self._untyped_parts()) is not None:
            return self.note_inferred(parts)
        content = self._json()
        if isinstance(content, float) and self.stored is not None and _NUMBER_OR_NAME.fullmatch(self.text()):
            self.mark_ambiguous("this may be a number or a string; declare it as float or as str")
        return self.text() if content is _NO_JSON else self.note_inferred(content)

    def _untyped_parts(self) -> list[object] | dict[str, object] | None:
        """Return the content of the keys below this one, or None if they are all ignored."""
        self.check_names()
        members, is_list = self.children, False
        if not self.is_lenient:
            is_list = self.json_type() is list
            if self.is_list_with_gaps:
                self.mark_ambiguous("this is read as a list with gaps, but may be a mapping; declare its type")
            if not is_list and self.has_value and isinstance(self._json(), dict):
                members = self.members()
        if self.is_lenient:  # Each of the steps above may have found an ambiguity.
            if not self.children:
                return None
            members, is_list = self.children, all(map(str.isdecimal, self.children))
        if is_list:
            return [item.untyped() for item in self.items()]
        return {name: member.untyped() for name, member in members.items()}

    def check_names(self) -> None:
        """Warn of the keys whose names :attr:`children` does not preserve."""
        if lost := [leaf.key for path, leaf in self.paths.items() if not path or path.startswith("/")]:
            advice = f"store {self.key!r} as one JSON value, or declare a type such as dict[str, str]"
            for key in lost:
                self.findings.warn(key, f"a slash is dropped that may belong to a name; {advice}")
            self.make_lenient()

    def _check_overrides(self, keys: Collection[SettingNode]) -> None:
        """Warn of keys below this one that hide a newer value, or that replace only a part of a JSON array.

        After an export and an import, all have one revision. Only an object or an empty value then counts as older.
        """
        if self.is_lenient or not (keys and self.has_value):
            return
        content = self._json()
        oldest = min((key for key in keys if key.has_value), key=lambda key: key.revision, default=self)
        is_tie = 0 < oldest.revision == self.revision and not (isinstance(content, dict) or self.has_empty_value)
        is_partial = isinstance(content, list) and any(map(str.isdecimal, self.children)) and not self._covers(content)
        if oldest.revision < self.revision or is_tie or is_partial:
            reason = f"the value conflicts with keys such as {oldest.key!r}; delete either it or the keys below it"
            self.mark_ambiguous(reason)

    def _covers(self, content: object) -> bool:
        """Whether each part of a JSON value has a key below this one."""
        parts = dict(enumerate(content)) if isinstance(content, list) else content
        return not isinstance(parts, dict) or all(
            (child := self.children.get(str(name))) and (child.has_value or child._covers(part))
            for name, part in parts.items()
        )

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


def find_members(
    members: Mapping[str, SettingNode], fields: Collection[str], *, is_lenient: bool = False
) -> dict[str, SettingNode]:
    """Return the member of each field that has one. It may be spelled like ``pool-size`` or ``POOL_SIZE``.

    A member with the exact name of a field belongs only to that field, unless the object is lenient.
    """
    found: dict[str, SettingNode] = {}
    others: dict[str, list[SettingNode]] = {}
    for name, member in members.items():
        if name in fields:
            found[name] = member
        if is_lenient or name not in fields:
            others.setdefault(_normalized(name), []).append(member)
    for name in fields if others else ():
        if similar := others.get(_normalized(name)):
            found[name] = _choose_spelling(name, found.get(name), similar)
    return found


def _choose_spelling(name: str, exact: SettingNode | None, similar: list[SettingNode]) -> SettingNode:
    """Different values in several spellings are ambiguous, unless the exact name was written last."""
    if exact and all(0 < other.revision < exact.revision for other in similar):
        return exact
    chosen = exact or similar[0]
    content = chosen.stored, chosen.decoded, chosen.paths, chosen.children
    ignored = [other for other in similar if (other.stored, other.decoded, other.paths, other.children) != content]
    for other in ignored:
        other.findings.warn(other.key, f"{chosen.key!r} sets the field {name} instead; keep only one spelling")
    return chosen if ignored or chosen.is_lenient else similar[0]


def _normalized(name: str) -> str:
    return name.lower().replace("-", "_").replace(".", "_").replace(" ", "_")
