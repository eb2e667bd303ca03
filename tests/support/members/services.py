"""The real services of the API on a real member in memory (see :mod:`.station`), without a port."""

from collections.abc import Callable
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.task import Clock

from tests.support.members.membercase import PlayedPeers, started
from tests.support.members.station import Station
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.access import AccessControl
from twistedkv.api.interceptor import Interceptor
from twistedkv.api.services.builder import OnDenied, all_methods, key_methods, reader_of, response_headers
from twistedkv.api.services.rangestream import RangeStreamService
from twistedkv.api.v2.site import OnAnswered, V2Site, v2_site
from twistedkv.api.v2.stats import V2Stats
from twistedkv.api.workloads import WorkloadAccess
from twistedkv.app.pki.cluster.builder import build_certificates
from twistedkv.app.pki.cluster.clients import SeenClients
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.quotas.builder import MemberQuotas
from twistedkv.raft import messages as raft
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.server.auth.tokens import SimpleTokens
from twistedkv.server.builder import connect_tokens
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.metrics.peerstats import PeerStats
from twistedkv.state.auth.caller import Caller
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.v2.requests import is_v2_entry

ME = 0xA
PART_BYTES = 1_000  # The size of each part of a streamed range.
QUICK = 4  # This is bcrypt's minimum cost.


def methods_for_keys(member: Member) -> list[ServerMethod]:
    """All methods that clients need for keys. Calls have the caller that the test has set."""

    def identify(call: Call) -> Caller:
        return call.caller

    range_stream = RangeStreamService(
        applier=member.state.applier,
        headers=response_headers(member),
        reactor=member.reactor,
        reader=reader_of(member, identify),
        reads=member.requests.reads,
        view_sizes=member.requests.read_memory.views,
        part_bytes=PART_BYTES,
    )
    quotas = MemberQuotas(member)
    quotas.start()
    return [*key_methods(member, identify, 128, quotas), *range_stream.methods()]


class Threads:
    """Replaces a thread pool: runs functions immediately or, if ``held`` is a list, when the test says so."""

    def __init__(self) -> None:
        self.runs = 0
        self.held: list[tuple[Callable[[], Any], Deferred[Any]]] | None = None

    def __call__(self, function: Callable[[], Any], /) -> Deferred[Any]:
        self.runs += 1
        if self.held is None:
            return maybeDeferred(function)
        done: Deferred[Any] = Deferred()
        self.held.append((function, done))
        return done

    def release(self) -> None:
        """Run all queued functions, including those queued meanwhile."""
        while self.held:
            function, done = self.held.pop(0)
            maybeDeferred(function).chainDeferred(done)


class ServingMember:
    """A started member that leads its cluster, with its services. The test must call :meth:`stop`.

    Args:
        members: of the cluster. The first one is the real member; :class:`PlayedPeers` answers for the others.
        options: named like the flags, with ``_`` instead of ``-``.
    """

    def __init__(
        self,
        *members: MemberInfo,
        clock: Clock | None = None,
        on_denied: OnDenied | None = None,
        **options: str,
    ) -> None:
        members = members or (started(ME),)
        self.member_id = members[0].id
        self.clock = clock or Clock()
        self.peers = PlayedPeers(self.clock, PeerVersion(3, 5))
        self.peers.active.update({each.id: float("-inf") for each in members[1:]})
        self._directory = TemporaryDirectory()
        voters = [each for each in members if not each.is_learner]
        flags = {name.replace("_", "-"): value for name, value in options.items()}
        self.station = Station(self.member_id, Path(self._directory.name), voters, flags)
        self.member = member = self.station.open(self.clock, self.peers.connect)
        self.applier, self.backend, self.hub = member.state.applier, self.station.backend, member.requests.hub
        self.store, self.lessor, self.header = self.applier.store, self.applier.lessor, member.cluster.header
        self.node = member.wal.node
        self._build_services(on_denied)
        member.start()
        self.turn()
        self.lead()
        for each in members:
            if each.is_learner:
                change = ConfChange(type=ConfChangeAddLearnerNode, node_id=each.id, context=each.to_json())
                member.requests.proposer.change_members(change)
                self.turn()
        self._v2_from = self.node.log.last_index + 1

    def _build_services(self, on_denied: OnDenied | None) -> None:
        member, clock = self.member, self.member.reactor
        self.threads = Threads()
        self.passwords = PasswordHasher(self.threads, QUICK)
        self.tokens = SimpleTokens(clock.seconds)
        connect_tokens(self.applier, self.tokens)
        self.access = AccessControl(
            applier=self.applier,
            when_applied=member.requests.apply_wait.when_applied,
            tokens=self.tokens,
            by_certificate=True,
            call_later=clock.callLater,
        )
        self.reconfiguration = Reconfiguration(member, clock.seconds)
        certificates = build_certificates(
            member,
            reconfiguration=self.reconfiguration,
            random=Random(0),
            contexts=(),
            seen=SeenClients(is_enabled=False),
            connected_clients=set,
            go_clients=set,
            renew=lambda: None,
            share=lambda: succeed(None),
        )
        self.quotas = MemberQuotas(member)
        self.table = table = all_methods(
            member,
            access=self.access,
            max_txn_ops=member.config.max_txn_ops,
            on_denied=on_denied,
            passwords=self.passwords,
            quotas=self.quotas,
            reconfiguration=self.reconfiguration,
            tokens=self.tokens,
            certificates=certificates.methods,
            delete_user=certificates.delete_user,
        )
        workloads = WorkloadAccess(self.applier.auth, list)
        first_checks = [workloads.check] if member.config.workload_ca_file else []
        self._interceptor = Interceptor(
            table, member, self.access, clock.callLater, 1.0, _raise, self.quotas.users.checks, first_checks
        )
        workloads.start()
        self.quotas.start()
        self._interceptor.start()
        self.methods = {
            _name_of(path): method for path, method in table.by_path.items() if not path.startswith("/grpc.")
        }
        self.peer_stats = PeerStats(clock.seconds)
        self.v2_stats = V2Stats(member, member.config.name, self.peer_stats)
        self.v2_stats.start()

    def v2_site(self, on_answered: OnAnswered | None = None) -> V2Site:
        """The v2 API, as the member has it after a start."""
        return v2_site(self.member, self.reconfiguration, self.v2_stats, self.passwords, self.access, on_answered)

    def stop(self) -> None:
        """Stop the member and delete its files. Raises the error that has halted the member, if there is one."""
        self._interceptor.stop()
        self.quotas.stop()
        self.station.wal_worker.release()
        self.station.worker.release()
        stopping = Deferred.fromCoroutine(self.member.stop())
        stopping.addErrback(lambda failure: self.station.failures.append(failure.value))
        self._directory.cleanup()
        for error in self.station.failures:
            raise error

    # --- clients -------------------------------------------------------------------------------------

    def turn(self) -> None:
        """Let the member do everything that needs no time to pass."""
        self.clock.advance(0)

    def begin(
        self, name: str, request: Message | None = None, user: str = "", kind: type[RecordedCall] = RecordedCall
    ) -> RecordedCall:
        """Pass a call to its method, such as "Put". What it proposes is applied by the next :meth:`turn`."""
        call = kind(self.methods[name], b"" if request is None else request.SerializeToString())
        call.peer = call.peer._replace(user=user)
        return call.run()

    def call(self, name: str, request: Message | None = None, user: str = "") -> RecordedCall:
        """Make a call, and let the member answer it if it can."""
        call = self.begin(name, request, user)
        self.turn()
        return call

    def answer(self, name: str, request: Message | None = None, user: str = "") -> Any:
        """The decoded response to a call that must succeed."""
        call = self.call(name, request, user)
        assert call.sent, call.error
        return call.method.response.FromString(call.sent[0])

    def add_user(self, name: str, *permissions: Permission) -> None:
        """Add a user with the password "pw", who has a role of the same name with these permissions."""
        self.answer("UserAdd", pb.AuthUserAddRequest(name=name, password="pw"), "root")
        self.answer("RoleAdd", pb.AuthRoleAddRequest(name=name), "root")
        self.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name), "root")
        for each in permissions:
            self.answer("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=name, perm=each), "root")

    def enable_auth(self) -> None:
        """Add the user root, and enable authentication."""
        self.add_user("root")
        self.answer("AuthEnable", pb.AuthEnableRequest())

    def propose(self, **request: Message) -> bytes:
        """Propose a request that must succeed, bypassing the services. Returns the encoded response."""
        result = self.station.propose(InternalRaftRequest(**request))
        self.turn()
        assert result.message is not None, result.error
        return result.message

    def take_v2_requests(self) -> list[Request]:
        """The requests of the v2 API that were added to the Raft log since the last call."""
        log = self.node.log
        entries, self._v2_from = log.slice(self._v2_from, log.last_index), log.last_index + 1
        return [Request.FromString(each.data) for each in entries if each.data and is_v2_entry(each.data)]

    # --- the cluster ---------------------------------------------------------------------------------

    def confirm(self) -> None:
        """End the silence of the other members: waiting reads and proposals get their quorum."""
        self.peers.silent = False
        self.peers.respond()
        self.turn()

    def lose_messages(self) -> None:
        """End the silence, but lose the messages sent so far. Later writes then overtake the reads that wait."""
        self.peers.unanswered.clear()
        self.peers.silent = False

    def lead(self) -> None:
        """Let this member win an election, unless it is the leader."""
        if not self.member.is_leader:
            self.peers.silent = False
            self.node.campaign()
            self.member.lifecycle.wake()
            self.turn()
        assert self.member.is_leader

    def follow(self, leader: int) -> None:
        """Begin a new term with another leader, who then stays silent."""
        self._new_term(raft.MessageType.HEARTBEAT, leader)

    def lose_leader(self) -> None:
        """Begin a new term without a leader."""
        other = max(self.applier.membership.members.keys() - {self.member_id})
        self._new_term(raft.MessageType.HEARTBEAT_RESPONSE, other)

    def _new_term(self, kind: raft.MessageType, sender: int) -> None:
        self.peers.silent = True
        self.peers.receiver.received(raft.Message(kind, self.member_id, sender, self.node.term + 1))
        self.turn()


def _name_of(path: str) -> str:
    """What tests call a method, such as "Put". Certificates has a List, too, so there is "Quotas/List"."""
    return path.rpartition("." if path.startswith("/twistedkv.Quotas/") else "/")[2]


def _raise(error: BaseException, path: str) -> None:
    raise AssertionError(path) from error
