"""Tenants who run into their quotas, an administrator who keeps changing those, and one who reads the counts.

:mod:`tests.simulation.checks.quotas` judges what they are told.
"""

from contextlib import suppress
from itertools import count
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import DeferredList

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.connection import Connection
from tests.simulation.checks.quotas import Demand
from tests.simulation.checks.truth import Violation
from tests.support.security.encryption import MARKER
from twistedkv.errors import (
    KVError,
    LeaseNotFoundError,
    PermissionDeniedError,
    QuotaExceededError,
    RateLimitedError,
    RoleExistsError,
    UserExistsError,
)
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.quotas_pb2 import ListQuotasRequest, ListQuotasResponse, Quota, SetQuotaRequest
from twistedkv.state.auth.store import ROOT

TENANTS = ("a", "b")
PATIENCE_S = 5.0

_ALL_TENANTS = b"l-"
_NAMES = (b"0", b"1", b"2", b"in/0", b"in/1", b"in/2")  # The names of a tenant's keys.
_PREFIX_LIMITS = {"keys": (0, 2, 4, 8), "size_bytes": (100, 400, 1000)}
_USER_LIMITS = {"writes": (0, 2, 50, 50), "reads": (0, 2, 50, 50), "watches": (0, 1, 5), "leases": (0, 1, 2)}


def prefix_of(tenant: str) -> bytes:
    """Where a tenant has its keys."""
    return _ALL_TENANTS + tenant.encode() + b"/"


class Landlord(Actor):
    """An administrator who adds the tenants as users, and then sets, changes and removes quotas."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=0.4)
        self._missing = list(TENANTS)

    async def act(self) -> None:
        while self._missing:
            await self._add(self._missing[0])
            del self._missing[0]
        change = self._of_prefix() if self.random.random() < 0.6 else self._of_user()
        await self.ask(methods.SET_QUOTA, change, PATIENCE_S)
        self.world.note("quota", 0, " ".join(str(change).split()))

    async def _add(self, name: str) -> None:
        user = pb.AuthUserAddRequest(name=name, options=UserAddOptions(no_password=True))
        with suppress(UserExistsError):
            await self.ask(methods.USER_ADD, user, PATIENCE_S)
        with suppress(RoleExistsError):
            await self.ask(methods.ROLE_ADD, pb.AuthRoleAddRequest(name=name), PATIENCE_S)
        key, end = prefix_range(prefix_of(name))
        permission = Permission(permType=Permission.READWRITE, key=key, range_end=end)
        grant = pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)
        await self.ask(methods.ROLE_GRANT_PERMISSION, grant, PATIENCE_S)
        await self.ask(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name), PATIENCE_S)

    def _of_prefix(self) -> SetQuotaRequest:
        if self.random.random() < 0.2:  # the keys of the other clients are counted, but never refused
            return self._change(Quota(prefix=self.random.choice([b"", b"k", b"l"]), warn=True), _PREFIX_LIMITS)
        own = prefix_of(self.random.choice(TENANTS))
        prefix = self.random.choice([own, own, own + b"in/", _ALL_TENANTS])
        return self._change(Quota(prefix=prefix, warn=self.random.random() < 0.15), _PREFIX_LIMITS)

    def _of_user(self) -> SetQuotaRequest:
        user = self.random.choice([*TENANTS, *TENANTS, ROOT, ""])
        quota = Quota(user=user) if user else Quota(every_user=True)
        quota.warn = self.random.random() < 0.15
        return self._change(quota, _USER_LIMITS)

    def _change(self, quota: Quota, choices: dict[str, tuple[int, ...]]) -> SetQuotaRequest:
        if self.random.random() < 0.15:
            return SetQuotaRequest(quota=quota, lifted=list(choices))
        first, second = self.random.sample(list(choices), 2)
        setattr(quota, first, self.random.choice(choices[first]))
        return SetQuotaRequest(quota=quota, lifted=[second] if self.random.random() < 0.3 else [])


class Tenant(Actor):
    """A program of a user, who has several. It writes below its prefix, with and without leases.

    Args:
        number: different for each program.
    """

    def __init__(self, world: Any, user: str, number: int) -> None:
        super().__init__(world, pause_s=0.3)
        self._user = user
        self._prefix = prefix_of(user)
        self._numbers = count(number << 20)  # for unique values and leases
        self._lease = 0  # the last one that was granted; it may have ended

    def connect(self) -> Connection:
        if self._connection is None or not self._connection.is_open:
            self._connection = Connection.as_user(self.any_machine(), self._user)
        return self._connection

    async def act(self) -> None:
        weights = {
            self._put: 8,
            self._txn: 4,
            self._burst: 2,
            self._delete: 5,
            self._grant: 4,
            self._revoke: 1,
            self._read: 1,
        }
        (request,) = self.random.choices(list(weights), list(weights.values()))
        try:
            await request()
        except KVError:
            self.disconnect()
            raise

    async def _put(self) -> None:
        key, value = self._key(), self._value()
        lease, self._lease = self._lease, self.random.choice([0, self._lease])
        await self._demand(methods.PUT, pb.PutRequest(key=key, value=value, lease=lease), writes={key: value})

    async def _burst(self) -> None:
        """Send several requests at once, which must not all find the same room."""

        async def attempt() -> None:
            with suppress(KVError):
                await request()

        request = self.random.choice([self._put, self._put, self._txn, self._grant])
        await DeferredList([self.run(attempt()) for _ in range(4)])

    async def _txn(self) -> None:
        """Put two keys, and perhaps delete a third one, whose room they may take."""
        first, second, third = (self._prefix + name for name in self.random.sample(_NAMES, 3))
        writes: dict[bytes, bytes | None] = {first: self._value(), second: self._value()}
        operations = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key, value in writes.items()]
        if self.random.random() < 0.5:
            writes[third] = None
            operations.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=third)))
        await self._demand(methods.TXN, pb.TxnRequest(success=operations), writes=writes)

    async def _delete(self) -> None:
        key, end = self.random.choice([(self._key(), b""), (self._key(), b""), prefix_range(self._prefix + b"in/")])
        await self._demand(methods.DELETE_RANGE, pb.DeleteRangeRequest(key=key, range_end=end))

    async def _grant(self) -> None:
        lease = next(self._numbers)
        request = pb.LeaseGrantRequest(ID=lease, TTL=self.random.choice([2, 4]))
        await self._demand(methods.LEASE_GRANT, request, lease=lease)
        self._lease = lease

    async def _revoke(self) -> None:
        """No limit refuses this."""
        lease, self._lease = self._lease, 0
        if lease:
            self.world.promises.give_up(lease)
            await self.ask(methods.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease), PATIENCE_S)

    async def _read(self) -> None:
        """Read a key and watch it for a moment. The watch must not count afterwards, however it ends."""
        key, connection = self._key(), self.connect()
        await connection.ask(methods.RANGE, pb.RangeRequest(key=key), PATIENCE_S)
        watch = connection.stream(methods.WATCH, lambda _: None, lambda _: None)
        watch.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)).SerializeToString())
        await self.sleep(self.random.random())
        self.random.choice([watch.cancel, self.disconnect])()

    async def _demand(self, method: methods.Method, request: Message, **needs: Any) -> None:
        connection, history = self.connect(), self.world.checks.quotas
        demand = Demand(self._user, connection.process, connection.process.applied_index, **needs)
        history.asked(demand)
        try:
            await connection.ask(method, request, self.random.choice([0.5, 3.0]))
        except (QuotaExceededError, RateLimitedError) as error:
            demand.last, demand.is_refused = connection.process.applied_index, True
            if isinstance(error, RateLimitedError):
                self.world.note("rate refuses", connection.machine.member_id)
            else:
                self.world.note("lease refused" if demand.lease else "write refused", connection.machine.member_id)
                history.check_refusal(demand)
            raise
        except LeaseNotFoundError, PermissionDeniedError:  # the member no longer keeps room for it
            demand.last = connection.process.applied_index
            raise
        demand.last = connection.process.applied_index
        self.world.note("tenant served", connection.machine.member_id, self._user, method.path)

    def _key(self) -> bytes:
        return self._prefix + self.random.choice(_NAMES)

    def _value(self) -> bytes:
        return b"%x %b" % (next(self._numbers), MARKER) + bytes(self.random.choice([0, 0, 30, 300]))


class Auditor(Actor):
    """Compares the counts of any member with a recount."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=0.5)

    async def act(self) -> None:
        await audit(self.any_machine())


async def audit(machine: Any) -> ListQuotasResponse:
    """Check the quotas and counts of a member that serves, and return them.

    Raises:
        KVError: it does not answer.
    """
    connection, process = Connection.as_root(machine), machine.process
    first = process.applied_index
    try:
        response: ListQuotasResponse = await connection.ask(methods.LIST_QUOTAS, ListQuotasRequest(), PATIENCE_S)
    finally:
        connection.close()
    machine.world.checks.quotas.check_listed(machine.name, response, first, process.applied_index)
    machine.world.note("audit", machine.member_id)
    return response


async def audit_all(world: Any) -> None:
    """Check a cluster that has recovered, and whose tenants are done."""
    world.checks.quotas.check_demands()
    for machine in world.cluster.belonging():
        if machine.member.is_plain_learner:  # it answers no such call
            continue
        try:
            users = (await audit(machine)).users
        except KVError as error:
            raise Violation(f"{machine.name} does not list its quotas: {error}") from error
        for each in users:
            if each.limits.user in TENANTS and each.use.watches:
                raise Violation(f"{machine.name} counts {each.use.watches} watches of {each.limits.user}, who has none")
