"""Reads and follows the file of ``service register --file``.

The file is read as YAML's nodes, not as Python's values: each node knows its line, and ``1.10`` and ``no`` stay text.
"""

import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Any, Final

import yaml
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from yaml import MappingNode, Node, ScalarNode, SequenceNode

from twistedkv.agent.messages import say
from twistedkv.client.discovery.checks import Check, in_thread
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.registration import RegistrationSpec
from twistedkv.files.decoding import DecodingError, decode_text
from twistedkv.files.home import expand_home
from twistedkv.files.lines import control_character_line
from twistedkv.gocompat.durations import parse_duration_s
from twistedkv.keyspace.yamlloader import LOADER, YAMLNode, load_nodes
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.text.plurals import counted

MAX_FILE_BYTES: Final = 4 << 20
MAX_CHECKS: Final = 32  # The most checks that one instance can have.
MAX_TAGS: Final = 256

_MAX_DEPTH: Final = 32  # The deepest nesting of lists and mappings, and the most merges in one mapping.
# The interval between reads. A change counts when two reads in a row agree, because editors write in several steps.
_POLL_S: Final = 0.5
_REST_S: Final = 3.0  # A file that is written in place, perhaps by a slow script, must be unchanged for this long.
# An invalid file is tried again at this interval. It may become valid without a change, when a CA file that it names
# appears.
_RETRY_S: Final = 5.0

_BOOLEANS: Final = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_NULL: Final = "tag:yaml.org,2002:null"
_MERGE: Final = "tag:yaml.org,2002:merge"

_INSTANCE_FIELDS: Final = ("name", "address", "tags", "meta", "weight", "checks")
_CHECK_FIELDS: Final = ("url", "command", "name", "interval", "timeout", "failures", "headers", "cacert", "insecure")
_HINTS: Final = {  # Advice for the fields of Consul's service definitions, named in lower case and without underscores.
    "service": "write a list, such as services: [{name: web, address: 10.0.0.5:8080}]",
    "id": "remove it, because the name and the address identify an instance",
    "checkid": "use name",
    "port": "write the port in the address, as in address: 10.0.0.5:8080",
    "weights": "write one number, as in weight: 10",
    "check": "write a list, as in checks: [{url: http://127.0.0.1:8080/health}]",
    "http": "write url: http://127.0.0.1:8080/health",
    "tcp": "write url: tcp://127.0.0.1:8080",
    "grpc": "write url: grpc://127.0.0.1:8080/SERVICE",
    "grpcusetls": "write url: grpcs://127.0.0.1:8080/SERVICE",
    "args": "write a shell command, as in command: pg_isready -q",
    "script": "use command",
    "header": "use headers, with one value for each name",
    "method": "a check sends GET; for another method, use a command with curl",
    "tlsskipverify": "use insecure",
    "failuresbeforecritical": "use failures",
    "ttl": "there are no TTL checks, and --ttl says how long the instances outlast this process",
    "deregistercriticalserviceafter": "remove it, because a failing instance gets no requests and ends with tkv",
    "token": "remove it, and log in with --user or a certificate",
}


class ServiceFileError(ValueError):
    """A service file cannot be used. The message has the file, the line if there is one, and the cause."""


class _LineError(Exception):
    """An error in one line of a service file. Lines count from 1."""

    def __init__(self, line: int, cause: object) -> None:
        super().__init__(cause)
        self.line = line


@dataclass(frozen=True, slots=True)
class _Version:
    """The result of one read of a service file."""

    content: bytes
    inode: int

    @property
    def has_ending(self) -> bool:
        """Whether the content ends with a whole line, or as JSON does."""
        return self.content.rstrip(b"\0").endswith((b"\n", b"}", b"]"))  # UTF-16 adds zero bytes.


class ServiceFile:
    """A file with instances. It is always opened by its name, so it may be replaced, or be a link that changes.

    The first part of a YAML file is often valid, but lacks instances or checks. So a file that is written in place must
    stay unchanged for longer than one that is replaced, and must not stop in the middle of a line.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._is_pipe = False
        self._in_use = _Version(b"", 0)  # The last version that was accepted.
        # The last version that was read, or the reason why the read failed.
        self._last_read: _Version | str | None = None
        self._is_in_place = False  # Whether the last change was made in place, and not by an atomic replacement.
        self._is_asked = False  # Whether a reload has been requested.
        self._due_s = 0.0  # When to try to use the version that was last read.
        self._last_error = RepeatedError()

    def load(self) -> list[RegistrationSpec]:
        """Read the file's instances. Blocks, and raises ServiceFileError."""
        version = self._read()
        specs = self._parse(version.content)
        self._in_use = self._last_read = version
        self._is_pipe = self._path.exists() and not self._path.is_file()
        return specs

    def reload(self) -> None:
        """Make :meth:`follow` treat the file as complete, and report the outcome even if the file has not changed."""
        if self._is_pipe:
            say(f"the instances stay as they are: {self._path} is not a regular file, so it cannot be read again")
        self._is_asked = True

    async def follow(self, reactor: Reactor, changed: Callable[[Sequence[RegistrationSpec]], None]) -> None:
        """Pass on each valid change, and report each invalid one, until this is cancelled.

        Files are read in a thread, so that a disk that hangs does not end the lease.
        """
        if self._is_pipe:
            await Deferred()
        while True:
            await deferLater(reactor, _POLL_S)
            try:
                specs = await self._changed_specs(reactor)
            except CancelledError:
                raise
            except Exception as error:  # No error may end the registrations, not even a failure to start a thread.
                self._due_s = reactor.seconds() + _RETRY_S
                if self._last_error.is_new(error):
                    say(f"the instances stay as they are: {error}")
                continue
            if specs is not None:
                changed(specs)
                say(f"{self._path} now has {counted(len(specs), 'instance')}")

    async def _changed_specs(self, reactor: Reactor) -> list[RegistrationSpec] | None:
        """Return the file's instances if they are due to be applied, and otherwise None.

        The file must be the same as at the last call.
        """
        found = await in_thread(reactor, self._version_or_cause)
        if found != self._last_read:
            self._note_change(found, reactor.seconds())
            return None
        is_in_use = isinstance(found, _Version) and found.content == self._in_use.content
        if self._is_asked:
            self._is_asked = self._is_in_place = False
            self._last_error.clear()
        elif (is_in_use and self._last_error.text is None) or reactor.seconds() < self._due_s:
            return None
        if isinstance(found, str):
            raise ServiceFileError(found)
        specs = await in_thread(reactor, partial(self._parse, found.content))
        if self._is_in_place and self._in_use.has_ending and not found.has_ending:
            raise ServiceFileError(f"{self._path}: the file seems cut off; end its last line, or send SIGHUP")
        self._in_use = found
        self._last_error.clear()
        return specs

    def _note_change(self, found: _Version | str, now_s: float) -> None:
        before, self._last_read = self._last_read, found
        is_replaced = isinstance(before, _Version) and isinstance(found, _Version) and before.inode != found.inode
        self._is_in_place = not is_replaced
        self._due_s = now_s if is_replaced else now_s + _REST_S

    def _version_or_cause(self) -> _Version | str:
        try:
            return self._read()
        except ServiceFileError as error:
            return str(error)

    def _read(self) -> _Version:
        try:
            with self._path.open("rb") as file:
                version = _Version(file.read(MAX_FILE_BYTES + 1), os.fstat(file.fileno()).st_ino)
        except OSError as error:
            raise ServiceFileError(f"{self._path}: {(error.strerror or str(error)).lower()}") from None
        if len(version.content) > MAX_FILE_BYTES:
            raise ServiceFileError(f"{self._path}: the file is larger than {MAX_FILE_BYTES >> 20} MiB")
        return version

    def _parse(self, content: bytes) -> list[RegistrationSpec]:
        try:
            return _specs(_document(decode_text(content)), self._path.parent)
        except DecodingError as error:
            raise ServiceFileError(f"{self._path}:{error.line}: {error.problem}") from None
        except _LineError as error:
            raise ServiceFileError(f"{self._path}:{error.line}: {error}") from None


def instance_with_port(name: str, address: str, **fields: Any) -> Instance:
    """An instance that can be registered. Raises ValueError."""
    instance = Instance(name, address, **fields)
    _ = instance.key  # This validates the name.
    if instance.port is None:
        raise ValueError(f"{instance.address} has no port; write it as in {instance.address}:8080")
    return instance


def _document(text: str) -> Node:
    try:
        _check_nodes(load_nodes(text))
        documents: list[Node] = [root for root in yaml.compose_all(text, LOADER) if root.tag != _NULL]
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line if error.problem_mark else 0
        hint = _syntax_hint(text.split("\n")[max(0, line - 1) : line + 1])
        raise _LineError(line + 1, f"this is not YAML or JSON: {error.problem or error.context}{hint}") from None
    except yaml.YAMLError:
        line = control_character_line(text)
        raise _LineError(line, "there is a control character; save the file as plain text in UTF-8") from None
    if not documents:
        raise _LineError(1, "the file is empty; to register nothing, write services: []")
    if len(documents) > 1:
        raise _error(documents[1], "a second document begins; put all instances into one list")
    return documents[0]


def _syntax_hint(lines: Sequence[str]) -> str:
    """Return a hint for a syntax error in these lines. The parser may notice a mistake only in the next line."""
    if any(re.match(r" *\t", line) for line in lines):
        return "; indent with spaces, not tabs"
    if any("\N{NO-BREAK SPACE}" in line for line in lines):
        return "; replace the no-break space in this line or the one before it"
    return ""


def _check_nodes(nodes: Iterable[YAMLNode], depth: int = 1) -> None:
    """Reject deep nesting, and text that looks like a tag, before PyYAML resolves the aliases and tags."""
    for node in nodes:
        if depth > _MAX_DEPTH and node.kind in ("sequence", "mapping"):  # libyaml would overflow the stack.
            raise _LineError(node.line, "lists and mappings are nested too deeply")
        if node.kind == "scalar" and node.tag.startswith("!"):
            # YAML would drop the ! of "! grep -q down state", which reverses the check.
            raise _LineError(node.line, "put text that begins with ! in quotes")
        _check_nodes(node.children, depth + 1)


def _specs(document: Node, directory: Path) -> list[RegistrationSpec]:
    if not isinstance(document, MappingNode):
        raise _error(document, "the file must begin with services:, which is followed by a list of instances")
    services = _fields(document, "the file", ("services",)).get("services")
    if services is None:
        raise _error(document, "there is no list of services; to register nothing, write services: []")
    specs, nodes = [], dict[bytes, Node]()
    for node in _items(services, "services"):
        spec = _spec(node, directory)
        if spec.key in nodes:
            raise _error(node, f"this name and address are already in line {_line(nodes[spec.key])}")
        nodes[spec.key] = node
        specs.append(spec)
    return specs


def _spec(node: Node, directory: Path) -> RegistrationSpec:
    fields = _fields(node, "an instance", _INSTANCE_FIELDS)
    for required in ("name", "address"):
        if required not in fields:
            raise _error(node, f"this instance has no {required}")
    name, address = _text(fields["name"], "name"), _text(fields["address"], "address")
    with _at(fields["name"]):
        instance_with_port(name, "localhost:1")
    with _at(fields["address"]):
        instance = instance_with_port(name, address)
    readers: dict[str, Callable[[Node, str], object]] = {"tags": _tags, "meta": _texts, "weight": _number}
    options = {}
    for field in filter(fields.__contains__, readers):
        options[field] = readers[field](fields[field], field)
        with _at(fields[field]):  # Add one field at a time, so that an error has the line of its field.
            instance = instance_with_port(name, address, **options)
    return RegistrationSpec.of(instance, _checks(fields["checks"], directory) if "checks" in fields else ())


def _tags(node: Node, what: str) -> list[str]:
    return [_text(tag, "a tag") for tag in _items(node, what, MAX_TAGS)]


def _checks(node: Node, directory: Path) -> list[Check]:
    checks: list[Check] = []
    for check_node in _items(node, "checks", MAX_CHECKS):
        check = _check(check_node, directory)
        if check.name and any(other.name == check.name for other in checks):
            raise _error(check_node, f"this instance already has a check with the name {check.name!r}")
        checks.append(check)
    return checks


def _check(node: Node, directory: Path) -> Check:
    if isinstance(node, ScalarNode):  # A plain string is a target, as after --check.
        with _at(node):
            return Check(_text(node, "a check"))
    fields = _fields(node, "a check", _CHECK_FIELDS)
    if ("url" in fields) == ("command" in fields):
        raise _error(node, "a check needs either a url or a command")
    kind = "url" if "url" in fields else "command"
    target = _text(fields[kind], kind)
    if (kind == "url") != bool(re.match(r"\w+://", target)):
        raise _error(fields[kind], "use url for what begins with http(s)://, tcp:// or grpc(s)://, or else command")
    options: dict[str, Any] = {}
    for field, argument, read in (
        ("name", "name", _text),
        ("interval", "interval_s", _duration_s),
        ("timeout", "timeout_s", _duration_s),
        ("failures", "failures", _number),
        ("headers", "headers", _texts),
    ):
        if field in fields:
            options[argument] = read(fields[field], field)
    if "insecure" in fields and _boolean(fields["insecure"], "insecure"):
        if "cacert" in fields:
            raise _error(fields["insecure"], "a check with a cacert cannot be insecure; remove one of the two")
        options["verify"] = False
    if "cacert" in fields:
        options["verify"] = str(directory / expand_home(_text(fields["cacert"], "cacert")))
    with _at(node):
        return Check(target, **options)


def _fields(node: Node, what: str, known: Collection[str]) -> dict[str, Node]:
    """The fields that have a value. Names that begin with ``x-`` are free, for example to hold anchors."""
    fields = {}
    for name, (key, value) in _pairs(node, what).items():
        if name in known:
            if value.tag != _NULL:
                fields[name] = value
        elif not name.startswith("x-"):
            raise _error(key, f"{what} has no field {name!r}; {_advice(name, known)}")
    return fields


def _advice(name: str, known: Collection[str]) -> str:
    if name.lower() in known:
        return f"did you mean {name.lower()!r}?"
    hint = _HINTS.get(name.lower().replace("_", ""))
    likely = get_close_matches(name.lower(), known, 1)
    return hint or (f"did you mean {likely[0]!r}?" if likely else f"it can have {', '.join(known)}")


def _pairs(node: Node, what: str, merged: list[Node] | None = None) -> dict[str, tuple[Node, Node]]:
    """The key and the value for each name in a mapping, also those that ``<<`` brings in."""
    if not isinstance(node, MappingNode):
        raise _error(node, f"{what} must be a mapping, with lines such as NAME: VALUE")
    merged = [] if merged is None else merged
    own: dict[str, tuple[Node, Node]] = {}
    inherited: dict[str, tuple[Node, Node]] = {}
    for key, value in node.value:
        if key.tag == _MERGE:
            for source in value.value if isinstance(value, SequenceNode) else [value]:
                merged.append(source)
                if len(merged) > _MAX_DEPTH:
                    raise _error(key, "there are too many merges with <<, or a mapping is merged into itself")
                inherited = _pairs(source, what, merged) | inherited
            continue
        name = _text(key, "the name of a field")
        if name in own:
            first, _ = own[name]
            raise _error(key, f"{name!r} is already in line {_line(first)}; is a - missing before a new entry?")
        own[name] = (key, value)
    return inherited | own


def _items(node: Node, what: str, limit: int | None = None) -> list[Node]:
    if not isinstance(node, SequenceNode):
        raise _error(node, f"{what} must be a list, as in [a, b], or with a - before each entry")
    if limit is not None and len(node.value) > limit:
        raise _error(node, f"an instance can have up to {limit} {what}")
    return list(node.value)


def _texts(node: Node, what: str) -> dict[str, str]:
    return {name: _text(value, f"{name} in {what}") for name, (_, value) in _pairs(node, what).items()}


def _text(node: Node, what: str) -> str:
    if not isinstance(node, ScalarNode):
        raise _error(node, f"{what} must be text; put it in quotes if it begins with [ or {{")
    return str(node.value)


def _number(node: Node, what: str) -> int:
    text = _text(node, what)
    if not re.fullmatch("[0-9]{1,9}", text):
        raise _error(node, f"{what} must be a whole number, such as 2")
    return int(text)


def _duration_s(node: Node, what: str) -> float:
    try:
        return parse_duration_s(_text(node, what))
    except ValueError:
        raise _error(node, f"{what} must be a duration with a unit, such as 5s or 500ms") from None


def _boolean(node: Node, what: str) -> bool:
    text = _text(node, what).lower()
    if text not in _BOOLEANS:
        raise _error(node, f"{what} must be true or false")
    return _BOOLEANS[text]


@contextmanager
def _at(node: Node) -> Iterator[None]:
    """Give a ValueError the line of this node."""
    try:
        yield
    except ValueError as error:
        raise _error(node, error) from None


def _error(node: Node, cause: object) -> _LineError:
    return _LineError(_line(node), cause)


def _line(node: Node) -> int:
    return int(node.start_mark.line) + 1
