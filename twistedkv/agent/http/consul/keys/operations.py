"""Consul's operations on keys, and their effects on a :class:`KeyTable`. Nothing here calls the cluster."""

from base64 import b64decode
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple, NoReturn

from twistedkv.agent.http.consul.jsonobject import JSONObject, parse_objects
from twistedkv.agent.http.consul.keys.table import KeyEntry, KeyOrPrefix, KeyTable, StoredKey, key_of
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.sessions.definitions import Session
from twistedkv.keyspace.consulkeys import ATTRIBUTES, LOCKS, MAX_FLAGS, SESSIONS, KeyAttributes

MAX_OPERATIONS: Final = 128  # Consul 1.7 allows half as many.
UNCOMMITTED: Final = -1  # The revision of a change in a draft.

_WRITES: Final = ("set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree")
_OTHER_SUBJECTS: Final = ("Node", "Service", "Check", "Session")

Results = list[tuple[bytes, KeyEntry]]


class Operation(NamedTuple):
    """One operation of a transaction. A write to ``/v1/kv/`` is one, too."""

    verb: str
    key: bytes
    value: bytes = b""
    flags: int = 0
    modify_index: int = 0
    session: str = ""

    @property
    def selection(self) -> KeyOrPrefix:
        """The keys that it concerns. As in Consul, only ``delete-tree`` can have an empty prefix."""
        return KeyOrPrefix(self.key, self.verb == "delete-tree" or (self.verb == "get-tree" and self.key != b""))

    @property
    def is_write(self) -> bool:
        return self.verb in _WRITES

    @property
    def needs_attributes(self) -> bool:
        return self.verb in ("lock", "unlock", "check-session") or (self.verb in ("set", "cas") and self.flags != 0)


def parse_operations(body: bytes) -> list[Operation]:
    """Read the body of a transaction. Raises ConsulRequestError."""
    try:
        items = parse_objects(body)
        if len(items) > MAX_OPERATIONS:
            problem = f"The transaction has more than {MAX_OPERATIONS} operations"
            raise ConsulRequestError(problem, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        return list(map(_operation, items))
    except ValueError as error:
        raise ConsulRequestError(f"Invalid transaction: {error}") from None


def _operation(item: JSONObject) -> Operation:
    if item.raw("KV") is None or any(map(item.has, _OTHER_SUBJECTS)):
        raise ValueError("twistedkv supports only KV operations; register services with /v1/agent/service/register")
    fields = item.object("KV")
    if {fields.text("Namespace"), fields.text("Partition")} - {"", "default"}:
        raise ValueError("there are no namespaces or partitions")
    encoded = fields.text("Value").replace("\r", "").replace("\n", "")  # The program base64 wraps its lines.
    try:
        value = b64decode(encoded, validate=True)
    except ValueError:
        raise ValueError("Value must be in Base64") from None
    flags, index = fields.number("Flags", MAX_FLAGS), fields.number("Index", MAX_FLAGS)
    return Operation(
        fields.text("Verb"), fields.text("Key").encode(), value, flags, index, fields.text("Session").lower()
    )


class Draft:
    """Applies operations to a copy of the keys that they concern.

    Args:
        parts_of: returns the exposed parts of a prefix.

    Attributes:
        table: the keys after the operations. Those that are to be written have the revision :data:`UNCOMMITTED`.
        errors: by the position of the operation. Those with the status 409 are conditions that do not hold.
    """

    def __init__(
        self, before: KeyTable, operations: Sequence[Operation], parts_of: Callable[[KeyOrPrefix], list[KeyOrPrefix]]
    ) -> None:
        self._before = before
        self._parts_of = parts_of
        self.table = KeyTable(before.stored.items())
        self.results: Results = []
        self.errors: dict[int, ConsulRequestError] = {}
        for position, operation in enumerate(operations):
            try:
                self.results += self._on_tree(operation) if operation.selection.is_prefix else self._on_key(operation)
            except ConsulRequestError as error:
                self.errors[position] = error

    def _on_tree(self, operation: Operation) -> Results:
        parts = self._parts_of(operation.selection)
        if operation.verb == "get-tree":
            return [each for part in parts for each in self.table.entries(part)]
        selections = [part.below(prefix) for part in parts for prefix in (b"", ATTRIBUTES, LOCKS)]
        for key in {key_of(name) for selection in selections for name in self.table.names(selection)}:
            self._delete(key)
        return []

    def _on_key(self, operation: Operation) -> Results:
        verb, key = operation.verb, operation.key
        entry = self.table.entry(key)
        has_index = operation.modify_index == (0 if entry is None else entry.mod_revision)
        match verb:
            case _ if not key:
                _fail(operation, "the key is missing")
            case "get" | "check-index" | "check-session" if entry is None:
                _fail(operation, "the key does not exist")
            case "check-not-exists" if entry is not None:
                _fail(operation, "the key exists")
            case "delete-cas" if entry is None:
                pass
            case "cas" | "delete-cas" | "check-index" if not has_index:
                _fail(operation, "index is stale")
            case "lock" | "unlock" if not operation.session:
                raise ConsulRequestError("missing session", HTTPStatus.INTERNAL_SERVER_ERROR)
            case "unlock" | "check-session" if self.table.holder(key) != operation.session:
                _fail(operation, "the session does not hold the key")
            case "set" | "cas":  # As in Consul, this keeps the holder, but resets LockIndex.
                self._set(operation, self.table.attributes(key)._replace(lock_index=0))
            case "lock":
                self._lock(operation)
            case "unlock":
                del self.table.stored[LOCKS + key]
                self._set(operation, KeyAttributes(lock_index=self.table.attributes(key).lock_index))
            case "delete" | "delete-cas":
                self._delete(key)
            case "get-or-empty":
                return [(key, entry or KeyEntry(b"", 0, 0, 0, 0, ""))]
            case "get" | "check-index" | "check-session" | "check-not-exists":
                pass
            case _:
                _fail(operation, "the verb is unknown")
        entry = self.table.entry(key)
        return [] if entry is None else [(key, entry if verb == "get" else entry._replace(value=b""))]

    def _lock(self, operation: Operation) -> None:
        key, holder = operation.key, self.table.holder(operation.key)
        if not holder and LOCKS + key in self.table.stored:
            _fail(operation, "the lock delay has not ended")
        stored = self.table.stored.get(SESSIONS + operation.session.encode())
        if stored is None or (session := Session.of(stored)) is None:  # Patroni matches the first two words.
            raise ConsulRequestError(f'invalid session "{operation.session}"', HTTPStatus.INTERNAL_SERVER_ERROR)
        if holder not in ("", operation.session):
            _fail(operation, "another session holds the key")
        self._put(LOCKS + key, operation.session.encode(), stored.lease)
        lock_index = self.table.attributes(key).lock_index + (not holder)
        self._set(operation, KeyAttributes(0, lock_index, session.behavior, session.lock_delay_ns))

    def _set(self, operation: Operation, attributes: KeyAttributes) -> None:
        key, attributes = operation.key, attributes._replace(flags=operation.flags)
        has_changed = attributes != self.table.attributes(key)
        if any(attributes):
            self._put(ATTRIBUTES + key, attributes.encoded())
        else:
            self.table.stored.pop(ATTRIBUTES + key, None)
        expires = attributes.behavior == "delete" and self.table.holder(key)
        self._put(key, operation.value, self.table.stored[LOCKS + key].lease if expires else 0, always=has_changed)

    def _put(self, name: bytes, value: bytes, lease: int = 0, *, always: bool = False) -> None:
        """Write a stored key. As in Consul, the same value keeps its index."""
        current, before = self.table.stored.get(name), self._before.stored.get(name)
        if always or current is None or (current.value, current.lease) != (value, lease):
            created = UNCOMMITTED if before is None else before.create_revision
            self.table.stored[name] = StoredKey(value, created, UNCOMMITTED, lease)

    def _delete(self, key: bytes) -> None:
        """Delete a key and its lock. A lock delay remains."""
        for name in (key, ATTRIBUTES + key, *([LOCKS + key] if self.table.holder(key) else [])):
            self.table.stored.pop(name, None)


def _fail(operation: Operation, reason: str) -> NoReturn:
    key = operation.key.decode(errors="replace")
    raise ConsulRequestError(f'{operation.verb} of "{key}" failed: {reason}', HTTPStatus.CONFLICT)
