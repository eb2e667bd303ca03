"""The keys by which an agent's node and its instances appear in the catalog."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from twisted.internet.defer import Deferred

from twistedkv.agent.messages import say
from twistedkv.agent.nodes import NODE_MAINTENANCE, Node
from twistedkv.client.discovery.checks import Check, Monitor
from twistedkv.client.discovery.instances import SERVICES, Instance, InstanceIdentity
from twistedkv.client.discovery.nodes import node_keys, retained_key, retained_ranges
from twistedkv.client.discovery.registration import RegistrationSet, RegistrationSpec
from twistedkv.client.discovery.registration.access import RegistrationPermissions
from twistedkv.client.discovery.statuses import STATUSES, CheckResult, HealthReport, report_key
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError, PermissionDeniedError
from twistedkv.pb.methods import RANGE, TXN
from twistedkv.pb.rpc_pb2 import RangeRequest, TxnRequest
from twistedkv.scheduling.deferreds import all_of

LEASE_TTL_S: Final = 10
DEFAULT_RETENTION_S: Final = 72 * 3600  # Consul keeps a dead node for as long.


class NodeRegistrations(RegistrationSet):
    """Keeps a node and its instances registered.

    At the end of the block, the keys are left to expire, because applications keep running while the agent restarts.

    Args:
        retention_s: how long the node remains in the catalog if this agent dies.
        on_displaced: gets the keys that other instances with the same addresses turn out to have.
    """

    def __init__(
        self, channel: Channel, node: Node, retention_s: int, on_displaced: Callable[[set[bytes]], None]
    ) -> None:
        super().__init__(channel, "register the services", (), LEASE_TTL_S, drain_s=0)
        self._node = node
        self._retention_s = retention_s
        self._on_displaced = on_displaced
        self._instance = Instance("", node.address, since=datetime.now(UTC), consul=node.fields() | {"ID": ""})
        self._may_list_node = False
        self._earlier_leases: set[int] = set()

    @property
    def node_identity(self) -> InstanceIdentity:
        """The identity of the node's own status in the catalog."""
        return self._instance.identity

    def spec(self, instance: Instance, checks: Sequence[Check | Monitor], *, is_shared: bool) -> RegistrationSpec:
        """The spec for an instance. If its address ``is_shared``, its keys also have its node and ID."""
        key = SERVICES + instance.identity.path if is_shared else instance.key
        retained = retained_key(instance, key) if self._retention_s else b""
        return replace(RegistrationSpec.of(instance, checks), key=key, retained_key=retained, must_share=not is_shared)

    async def prepare(self, services: Iterable[str], remaining: Instance | None) -> None:
        """Find what an earlier process has left, so that it is corrected before it expires.

        Args:
            services: those of which the catalog has instances on this node.
            remaining: any instance whose lease has not expired yet.
        """
        alive, retained = node_keys(self._node.name)
        probed = [RegistrationSpec(key, b"") for key in (alive, retained)]
        self._may_list_node = await RegistrationPermissions(self._channel).may_register(probed)
        ranges = retained_ranges(self._node.name, services)
        if self._may_list_node:
            ranges.append((retained, b""))
        else:
            advice = f"grant this user readwrite for the prefix {alive.decode().removesuffix('alive')}, and restart"
            say(f"other agents list this node only while it has services; to change that, {advice}")
        found = await all_of([Deferred.fromCoroutine(self._leases_in(start, end)) for start, end in ranges])
        self._earlier_leases = set().union(*found)
        if remaining is not None:
            leases = await self._leases_in(STATUSES + remaining.identity.path)
            for lease_id in leases or await self._leases_in(report_key(remaining)):
                self._writer.inherit(lease_id)
                # An instance may now get another key, and its earlier one would stay passing.
                self._earlier_leases.add(lease_id)

    def publish(self, specs: Sequence[RegistrationSpec], maintenance: str | None) -> None:
        """Register these instances from now on, and the node with the reason for its maintenance."""
        self.change([*specs, self._node_spec(maintenance)] if self._may_list_node else specs)
        if self._earlier_leases:  # The writer revokes them after it has moved the keys of these specs.
            self._writer.retired_leases |= self._earlier_leases
            self._earlier_leases = set()
            self._wake_in(0)

    def compare_all(self) -> None:
        """Compare all keys with the cluster again."""
        self._writer.invalidate_all()
        self._wake_in(0)

    async def forget(self, instance: Instance) -> None:
        """Delete the retained report of an instance that this agent does not have. Raises KVError."""
        keys = (retained_key(instance, key) for key in (instance.key, SERVICES + instance.identity.path))
        with suppress(PermissionDeniedError):
            await self._channel.unary(TXN, TxnRequest(success=[Key(key).delete() for key in keys]))

    async def leave_catalog(self) -> None:
        """Delete the retained keys after the end of the block, so that the node does not count as dead."""
        try:
            await self._writer.revoke_retained()
        except KVError as error:
            say(f"cannot leave the catalog, so this node will be shown as down: {error}")

    def _node_spec(self, maintenance: str | None) -> RegistrationSpec:
        checks = () if maintenance is None else (CheckResult(NODE_MAINTENANCE, False, maintenance),)
        alive, retained = node_keys(self._node.name)
        value = HealthReport(self._instance, checks).encoded()
        return RegistrationSpec(alive, value, retained_key=retained if self._retention_s else b"")

    async def _leases_in(self, start: bytes, end: bytes = b"") -> set[int]:
        with suppress(PermissionDeniedError):
            response = await self._channel.unary(RANGE, RangeRequest(key=start, range_end=end, keys_only=True))
            return {pair.lease for pair in response.kvs} - {0}
        return set()

    def _succeeded(self) -> None:
        super()._succeeded()
        if displaced := self._writer.displaced():
            self._on_displaced({spec.key for spec in displaced})

    async def _clean_up(self) -> None:
        self._halt()
        self._writer.abandon_leases()
