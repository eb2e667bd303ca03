"""The definition of a session, as clients send it and as it is stored."""

from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from math import ceil
from typing import Final

import orjson

from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.keys.table import StoredKey
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.gocompat.durations import parse_wire_duration_s

MIN_TTL_S: Final = 10
MAX_TTL_S: Final = 86_400
MAX_NAME_LENGTH: Final = 4096

_NODE_CHECK: Final = "serfHealth"
_DEFAULT_LOCK_DELAY_NS: Final = 15 * 10**9
_MAX_INT64: Final = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Session:
    """A session. Its key has the lease that its locks have.

    Attributes:
        ttl: as the client has written it; empty or zero for none.
        needs_node: whether the session ends when its machine dies.
        ttl_lease: a second lease for the TTL, if the agent renews the first one; otherwise 0.
        boot_id: that of the agent's machine; empty if an agent of 1.2 has stored the session.
    """

    name: str
    node: str
    ttl: str
    lock_delay_ns: int
    behavior: str
    needs_node: bool
    ttl_lease: int = 0
    boot_id: str = ""

    @classmethod
    def parse(cls, body: bytes, node: str) -> Session:
        """Read a request to the agent of ``node``. Raises ConsulRequestError."""
        try:
            session = cls._parse(JSONObject.parse(body.strip() or b"{}"), node)
        except ValueError as error:
            raise ConsulRequestError(f"Invalid session: {error}") from None
        if not session.is_on(node):
            raise ConsulRequestError("Invalid session: omit Node, or send the request to the agent of that node")
        return replace(session, node=node)

    @classmethod
    def of(cls, stored: StoredKey) -> Session | None:
        """Read a stored session. Returns None if an agent cannot have written that key."""
        with suppress(ValueError, ConsulRequestError):
            if stored.lease:
                fields = JSONObject.parse(stored.value)
                ttl_lease = fields.number("TTLLease", _MAX_INT64)
                return replace(cls._parse(fields, ""), ttl_lease=ttl_lease, boot_id=fields.text("BootID"))
        return None

    @classmethod
    def _parse(cls, fields: JSONObject, node: str) -> Session:
        lists = [fields.texts(name) for name in ("Checks", "NodeChecks") if fields.raw(name) is not None]
        if fields.has("ServiceChecks") or any(check != _NODE_CHECK for checks in lists for check in checks):
            advice = "give it a TTL, and renew it only while the service is healthy"
            raise ValueError(f"twistedkv cannot tie a session to another check than {_NODE_CHECK}; {advice}")
        if len(fields.text("Name")) > MAX_NAME_LENGTH:
            raise ValueError(f"Name has more than {MAX_NAME_LENGTH} characters")
        behavior = fields.text("Behavior") or "release"
        if behavior not in ("release", "delete"):
            raise ValueError("Behavior must be release or delete")
        ttl = fields.text("TTL")
        if (ttl_s := fields.duration_s("TTL")) and not MIN_TTL_S <= ttl_s <= MAX_TTL_S:
            problem = f"Invalid Session TTL: it must be from {MIN_TTL_S}s to {MAX_TTL_S}s"  # Patroni matches the start.
            raise ConsulRequestError(problem, HTTPStatus.INTERNAL_SERVER_ERROR)
        node = fields.text("Node") or node
        return cls(fields.text("Name"), node, ttl, _lock_delay_ns(fields), behavior, all(lists))

    @property
    def lifetime_s(self) -> int:
        """How long the session lasts after a renewal; 0 if it has no TTL. Patroni relies on Consul's factor of two."""
        return ceil(2 * parse_wire_duration_s(self.ttl or "0"))

    def fields(self) -> dict[str, object]:
        """Consul's JSON for the session, without its ID and its indexes."""
        return {
            "Name": self.name,
            "Node": self.node,
            "LockDelay": self.lock_delay_ns,
            "Behavior": self.behavior,
            "TTL": self.ttl,
            "NodeChecks": [_NODE_CHECK] if self.needs_node else [],
            "ServiceChecks": None,
        }

    def is_on(self, node: str) -> bool:
        return self.node.lower() == node.lower()

    def encoded(self) -> bytes:
        return orjson.dumps(self.fields() | {"TTLLease": self.ttl_lease, "BootID": self.boot_id})


def _lock_delay_ns(fields: JSONObject) -> int:
    if fields.raw("LockDelay") is None:
        return _DEFAULT_LOCK_DELAY_NS
    if not 0 <= (exact_ns := fields.duration_s("LockDelay") * 1e9) <= _MAX_INT64:
        raise ValueError("LockDelay is negative or too long")
    delay_ns = round(exact_ns)
    return delay_ns * 10**9 if delay_ns < 1000 else delay_ns  # Consul takes a small number for seconds.
