"""Users who may read for a while. Nobody reads what was written after their permission was taken away.

A guest connects through the member's port, with a password or with the certificate from an invitation. It often does
not read its responses for seconds, so that its requests wait while an administrator shuts it out.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from math import inf
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import DeferredList

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.certificates import log_in
from tests.simulation.actors.clients import END_KEY, FIRST_KEY
from tests.simulation.actors.connection import BaseConnection, Connection
from tests.simulation.checks.revocations import check_confirmed
from tests.simulation.checks.truth import Violation
from twistedkv.app.pki.cluster.revocation import CONFIRM_S
from twistedkv.errors import KVError, RoleExistsError, UserExistsError
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.certificates_pb2 import RevokeRequest
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.state.auth.store import ROOT

PATIENCE_S = 8.0
CLOSED_WITHIN_S = 5.0  # The connections of a revoked certificate are closed within this time (docs/certificates.md).
STAYS_S = 12.0  # How long a guest keeps trying.

_ALL_KEYS = pb.RangeRequest(key=FIRST_KEY, range_end=END_KEY)


class Doorkeeper(Actor):
    """An administrator who lets one guest after the other in, and shuts each out again.

    Args:
        kinds: of the guests.
    """

    def __init__(self, world: Any, kinds: Sequence[type[Guest]]) -> None:
        super().__init__(world, pause_s=1.0)
        self._kinds = kinds
        self._has_enabled = False
        self._number = 0

    async def act(self) -> None:
        """After an error, the guest is given up. A repeated request could grant a permission after it was revoked."""
        plan = self.world.plan
        self._number += 1
        name = f"guest{self._number}"
        if plan.users:
            await self._add_user(name)
        kind = self.random.choice(self._kinds)
        guest = kind(self.world, name, await log_in(self, name) if plan.certificates else None)
        guest.start()
        await self.sleep(self.random.uniform(0.5, 3))
        method, request = self.random.choice(self._ways_out(name))
        response = await self.ask(method, request, PATIENCE_S + CONFIRM_S)
        self.world.note("shut out", 0, name, method.path)
        if method is methods.REVOKE:
            check_confirmed(self.world, response)
        elif method is methods.USER_DELETE and plan.certificates:
            await self._add_user(name)  # the guest's certificate must not get the permissions of this one

    def _ways_out(self, name: str) -> list[tuple[methods.Method, Message]]:
        ways: list[tuple[methods.Method, Message]] = []
        if self.world.plan.users:
            permission = pb.AuthRoleRevokePermissionRequest(role=name, key=FIRST_KEY, range_end=END_KEY)
            ways.append((methods.USER_DELETE, pb.AuthUserDeleteRequest(name=name)))
            ways.append((methods.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=name, role=name)))
            ways.append((methods.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=name)))
            ways.append((methods.ROLE_REVOKE_PERMISSION, permission))
        if self.world.plan.certificates:
            ways += [(methods.REVOKE, RevokeRequest(name=name))] * 3
        return ways

    async def _add_user(self, name: str) -> None:
        if not self._has_enabled:
            await self._add_with_role(ROOT)
            await self.ask(methods.AUTH_ENABLE, pb.AuthEnableRequest(), PATIENCE_S)
            self._has_enabled = True
        await self._add_with_role(name)
        permission = Permission(permType=Permission.READ, key=FIRST_KEY, range_end=END_KEY)
        grant = pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)
        await self.ask(methods.ROLE_GRANT_PERMISSION, grant, PATIENCE_S)

    async def _add_with_role(self, name: str) -> None:
        with suppress(UserExistsError):
            await self.ask(methods.USER_ADD, pb.AuthUserAddRequest(name=name, password=name), PATIENCE_S)
        with suppress(RoleExistsError):
            await self.ask(methods.ROLE_ADD, pb.AuthRoleAddRequest(name=name), PATIENCE_S)
        await self.ask(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name), PATIENCE_S)


class Guest(Actor):
    """A user who reads all keys in each way there is.

    Args:
        tls: has the guest's certificate; None for a guest with a password.
    """

    def __init__(self, world: Any, name: str, tls: TLSConfig | None) -> None:
        super().__init__(world, pause_s=0.5)
        self._name = name
        self._tls = tls
        self._line: Any = None  # the connection
        self._known_since_s: dict[object, float] = {}  # by process: since when it knows that the key is revoked

    def start(self) -> None:
        self.run(self._visit())

    async def _visit(self) -> None:
        end_s = self.world.clock.seconds() + STAYS_S
        while self.world.clock.seconds() < end_s and not self.world.over:
            with suppress(KVError):
                await self.act()
            await self.sleep(self.random.expovariate(2))
        self._leave()

    def _leave(self) -> None:
        if self._line is not None:
            self._line.close()

    async def act(self) -> None:
        line = await self._connected()
        must_be_refused = self._is_overdue(line.process)
        if self.random.random() < 0.4:
            await self._read_late(line)
            return
        await self._read(line)
        if must_be_refused:
            raise Violation(f"{line.machine.name} still answers {self._name}, whose certificate is revoked")

    async def _connected(self) -> Any:
        """The guest's connection, on which it is logged in and watches all keys."""
        if self._line is None or not self._line.is_open:
            line = await Connection.to_port(self.any_machine(), self._tls)
            if self._tls is None:
                login = pb.AuthenticateRequest(name=self._name, password=self._name)
                line.token = (await line.ask(methods.AUTHENTICATE, login, PATIENCE_S)).token
            watch = line.stream(methods.WATCH, self._watched, lambda _: None)
            create = pb.WatchCreateRequest(key=FIRST_KEY, range_end=END_KEY)
            watch.send(pb.WatchRequest(create_request=create).SerializeToString())
            self._line = line
        return self._line

    async def _read_late(self, line: BaseConnection) -> None:
        """Send many requests, of which the last ones have to wait until the guest reads the first responses."""
        line.stop_reading()
        self.world.clock.callLater(self.random.uniform(0, 4), line.read_on)
        self.world.note("does not read", line.machine.member_id, self._name)
        reads = []
        for _ in range(12):
            reads.append(self.run(self._try_to_read(line)))
            await self.sleep(self.random.choice([0, 0.02]))
        await DeferredList(reads)

    async def _try_to_read(self, line: BaseConnection) -> None:
        with suppress(KVError):
            await self._read(line)

    async def _read(self, line: Any) -> None:
        kind = self.random.choice([methods.RANGE, methods.TXN, methods.RANGE_STREAM])
        if kind is methods.RANGE_STREAM:
            parts = [each.range_response for each in await line.ask_for_all(kind, _ALL_KEYS, PATIENCE_S)]
            pairs, revision = [pair for part in parts for pair in part.kvs], parts[-1].header.revision
        elif kind is methods.TXN:
            response = await line.ask(kind, pb.TxnRequest(success=[pb.RequestOp(request_range=_ALL_KEYS)]), PATIENCE_S)
            pairs, revision = response.responses[0].response_range.kvs, response.header.revision
        else:
            response = await line.ask(kind, _ALL_KEYS, PATIENCE_S)
            pairs, revision = response.kvs, response.header.revision
        self.world.note("guest reads", line.machine.member_id, self._name)
        self._check_permitted(pairs, kind.path)
        self.world.truth.check_listing(self._name, pairs, revision)

    def _watched(self, response: pb.WatchResponse) -> None:
        try:
            self._check_permitted([event.kv for event in response.events], "a watch")
        except Violation as violation:
            self.world.violate(violation)

    def _check_permitted(self, pairs: Iterable[KeyValue], how: str) -> None:
        revoked_at = self.world.truth.revoked_at.get(self._name, inf)
        for pair in pairs:
            if pair.mod_revision > revoked_at:
                raise Violation(
                    f"{self._name} has lost its permission at revision {revoked_at}, and reads revision "
                    f"{pair.mod_revision} by {how}"
                )

    def _is_overdue(self, process: Any) -> bool:
        """Whether the process has had enough time to close the guest's connections."""
        if process.member is None or self._tls is None:
            return False
        now_s, registry = self.world.clock.seconds(), process.member.state.applier.registry
        if not any(each.name == self._name and each.is_revoked for each in registry.all_issued()):
            return False
        known_s = self._known_since_s.setdefault(process, now_s)
        return not process.time.paused and now_s - max(known_s, process.time.resumed_s) > CLOSED_WITHIN_S


class Browser(Actor):
    """Keeps a connection without a certificate open, as a browser with the console does."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=1.0)
        self._lines: dict[object, Connection] = {}  # by machine

    async def act(self) -> None:
        machine = self.any_machine()
        if machine not in self._lines or not self._lines[machine].is_open:
            self._lines[machine] = await Connection.to_port(machine, TLSConfig())
