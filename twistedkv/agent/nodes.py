"""The nodes that Consul's API and DNS show.

An instance belongs to the node of the agent that has registered it. For any other instance, its host is the node.
"""

import socket
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from twistedkv.client.discovery.catalog import StatusChanges
from twistedkv.client.discovery.instances import Instance, InstanceIdentity
from twistedkv.client.discovery.statuses import State, Status

DEFAULT_DATACENTER: Final = "dc1"
NODE_MAINTENANCE: Final = "_node_maintenance"  # The name of a check that fails while the whole node is in maintenance.


@dataclass(frozen=True, slots=True)
class Node:
    """A machine.

    Attributes:
        name: in lower case, as it is in keys and permissions.
        address: an IP address or a host name.
        maintenance: the reason, which may be empty; None unless the node is in maintenance.
        spelling: the name with its capitals, if it has any.
    """

    name: str
    address: str
    has_agent: bool = True
    is_down: bool = False
    maintenance: str | None = None
    spelling: str = ""

    @classmethod
    def of(cls, status: Status) -> Node:
        """The node of an instance, as that instance's keys describe it."""
        instance = status.instance
        address = _valid_host(str(instance.consul.get("NodeAddress") or "")) if instance.node else ""
        reasons = (check.output for check in status.checks if check.name == NODE_MAINTENANCE)
        maintenance = None if status.state is State.PASSING else next(reasons, None)
        name, has_agent = node_name(instance), bool(instance.node)
        return cls(name, address or instance.host, has_agent, status.is_node_down, maintenance, _spelling(instance))

    @classmethod
    def named(cls, name: str, address: str) -> Node:
        """An agent's own node, whose name may have capitals."""
        return cls(name.lower(), address, spelling="" if name == name.lower() else name)

    @property
    def shown_name(self) -> str:
        """The name in Consul's API."""
        return self.spelling or self.name

    def fields(self) -> dict[str, str]:
        """The fields of :attr:`Instance.consul` that assign an instance to this node."""
        return {"Node": self.name, "NodeAddress": self.address} | ({"NodeName": self.spelling} if self.spelling else {})


class NodeDirectory:
    """Groups the instances of a catalog by node. The cost of a change does not depend on the number of nodes.

    Args:
        own: this agent's node, which is listed even if the catalog lacks it.

    Attributes:
        nodes: all nodes, by name.
    """

    def __init__(self, own: Node) -> None:
        self.nodes = {own.name: own}
        self._own = own
        self._names: dict[InstanceIdentity, str] = {}  # The node of each instance.
        self._statuses: dict[str, dict[InstanceIdentity, Status]] = {}

    def identities(self, name: str) -> Collection[InstanceIdentity]:
        """The identities of a node's instances, and that of the node's own status."""
        return self._statuses.get(name, {}).keys()

    def update(self, changes: StatusChanges) -> set[str]:
        """Apply changes of the catalog, and return the names of the nodes that they concern."""
        names = set()
        for identity, status in changes.items():
            if status is not None and is_shown(status):
                name = self._names[identity] = node_name(status.instance)
                self._statuses.setdefault(name, {})[identity] = status
                names.add(name)
            elif identity in self._names:
                name = self._names.pop(identity)
                del self._statuses[name][identity]
                names.add(name)
        for name in names:
            self._describe(name)
        return names

    def _describe(self, name: str) -> None:
        if self._statuses[name]:
            self.nodes[name] = Node.of(max(self._statuses[name].values(), key=_precedence))
            return
        del self._statuses[name], self.nodes[name]
        self.nodes.setdefault(self._own.name, self._own)


def default_node() -> str:
    """The name of the agent's node, unless it is given one."""
    return socket.gethostname()


def node_name(instance: Instance) -> str:
    """The name of an instance's node."""
    return instance.node or instance.host


def shown_node_name(instance: Instance) -> str:
    """The name of an instance's node in Consul's API."""
    return _spelling(instance) or node_name(instance)


def is_shown(status: Status) -> bool:
    """Whether Consul would know the instance. One that is leaving or has left counts as deregistered."""
    return status.is_registered and status.state is not State.LEAVING


def _spelling(instance: Instance) -> str:
    name = str(instance.consul.get("NodeName", ""))
    return name if name.lower() == instance.node else ""


def _precedence(status: Status) -> tuple[bool, bool, bool]:
    """Orders the statuses on a node. A node is only down if all that its agent has written says so."""
    return bool(status.instance.node), not status.is_node_down, not status.instance.service


@lru_cache(maxsize=16_384)
def _valid_host(text: str) -> str:
    with suppress(ValueError):
        return Instance("", text).host
    return ""
