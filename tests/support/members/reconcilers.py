"""Members in memory that manage their certificates, with real files and a wall clock that the test sets.

There is no TLS: a call has the certificate that the test gives it, as if the handshake had accepted it.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from google.protobuf.message import Message
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionRefusedError

from tests.support.members.station import Station
from tests.support.members.wires import WiredCase
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services.auth import DeleteUser
from twistedkv.app.pki.cluster.builder import build_certificates
from twistedkv.app.pki.cluster.clients import SeenClients
from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.reconciler import CertificateReconciler
from twistedkv.app.pki.cluster.records import RegistryWriter
from twistedkv.app.pki.files.authority import existing_issuer
from twistedkv.app.pki.files.issuing import ensure_certificates, issue_certificates
from twistedkv.app.pki.files.options import tls_for_clients
from twistedkv.app.pki.renewal import CertificatesService
from twistedkv.app.platform import Platform
from twistedkv.errors import Code, KVError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.protocols.rpc import CallPeer, ServerMethod
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import DER, PEER_NAME, Key, new_key, signing_request
from twistedkv.protocols.tls.layer import ServerContext
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.peersite import PeerSite
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.members import MemberInfo

BEGIN = datetime(2030, 1, 1, tzinfo=UTC)
NEW_URL = "https://192.0.2.9:2380"  # The peer URL of an invited member.


def own_options(directory: Path, host: str) -> dict[str, str]:
    """The options that a member ends up with if it uses the certificates in its data directory."""
    pki = directory.absolute() / "pki"
    options = {"peer_cert_allowed_cn": PEER_NAME}
    for prefix, name in (("", "server"), ("peer_", "peer")):
        options[f"{prefix}cert_file"], options[f"{prefix}key_file"] = f"{pki}/{name}.crt", f"{pki}/{name}.key"
        options[f"{prefix}trusted_ca_file"] = f"{pki}/ca.crt"
    options["listen_client_urls"] = options["advertise_client_urls"] = f"https://{host}:2379"
    options["listen_peer_urls"] = options["initial_advertise_peer_urls"] = f"https://{host}:2380"
    return options


def peer_with(certificate: x509.Certificate) -> CallPeer:
    """A client that has connected with this certificate."""
    return CallPeer("192.0.2.7", 4711, common_name(certificate), True, certificate=certificate.public_bytes(DER))


def redemption(keys: Sequence[Key], url: str = NEW_URL) -> pb.RedeemRequest:
    """The request for the certificates of these keys."""
    return pb.RedeemRequest(requests=map(signing_request, keys), hosts=["192.0.2.9"], peer_urls=[url])


class SetPlatform(Platform):
    """A machine with the test's clocks and a name of its own, whose chance is the same in each run."""

    def __init__(self, clock: Any, now: Callable[[], datetime], name: str) -> None:
        super().__init__(clock)
        self.random = Random(name)
        self._now = now
        self._name = name

    def wall_s(self) -> float:
        return self._now().timestamp()

    def host_name(self) -> str:
        return self._name


class ReconcilerCase(WiredCase):
    """Members are named by their IDs, from 1.

    Attributes:
        skipped: how far the wall clock is ahead of the members' timers.
        ahead: how far the wall clocks of single members are ahead of that.
        contexts: the TLS context of each member's client port.
        share: what the members call to give their standby the CA.
        clients: the certificates of each member's open connections, in DER.
        go_clients: the same for those of Go programs.
        sites: what each member's peer port answers.
        responses: all that clients have got.
    """

    def setUp(self) -> None:
        super().setUp()
        self.skipped = timedelta()
        self.ahead: dict[int, timedelta] = {}
        self.reconcilers: dict[int, CertificateReconciler] = {}
        self.files: dict[int, OwnFiles] = {}
        self.seen: dict[int, SeenClients] = {}
        self.contexts: dict[int, ServerContext] = {}
        self.share: Callable[[], Deferred[None]] = lambda: succeed(None)
        self.clients: dict[int, set[bytes]] = {}
        self.go_clients: dict[int, set[bytes]] = {}
        self.sites: dict[int, PeerSite] = {}
        self.responses: list[bytes] = []
        self.methods: dict[int, dict[str, ServerMethod]] = {}
        self.deleters: dict[int, DeleteUser] = {}
        self._renewers: dict[int, CertificatesService] = {}
        self.ca = ensure_certificates(self.directory / "ca", (), now=BEGIN).ca
        self.first_issuer = existing_issuer(self.ca, BEGIN)

    @property
    def now(self) -> datetime:
        """The time of day."""
        return BEGIN + self.skipped + timedelta(seconds=self.clock.seconds())

    def found(self, size: int = 3, *, with_key: Sequence[int] = (1, 2, 3), copied: bool = False) -> None:
        """Start a cluster that member 1 leads. With ``copied``, all members have the same keys."""
        founders = [MemberInfo(each, (f"https://192.0.2.{each}:2380",), f"m{each}") for each in range(1, size + 1)]
        for each in founders:
            station = self.station(
                each.id, founders, **own_options(self.directory / str(each.id), f"192.0.2.{each.id}")
            )
            home = station.directory / "pki"
            issue_certificates(home, self.directory / "ca", [each.name], now=BEGIN)
            for file in (self.directory / "1" / "pki").iterdir() if copied else ():
                (home / file.name).write_bytes(file.read_bytes())
            if each.id in with_key:
                (home / "ca.key").write_bytes(self.ca.key.read_bytes())
            self.start(station)
        self.elect(1)

    def elect(self, member_id: int) -> None:
        """Make this member the leader."""
        member = self.stations[member_id].member
        if (leader := self.leader().member) is not member:
            leader.wal.node.transfer_leader(member_id)
            leader.lifecycle.wake()
        self.until(lambda: member.is_leader)
        self.leader()

    def start(self, station: Station) -> Member:
        member, me = super().start(station), station.member_id
        platform = SetPlatform(station.clock, lambda: self.now + self.ahead.get(me, timedelta()), f"m{me}")
        member.host = replace(member.host, wall_s=platform.wall_s)
        end = self.wires.ends[me]

        def ask(other: int, method: str, path: str, body: bytes = b"", **_: Any) -> Deferred[PeerReply]:
            if other not in self.wires.ends:
                return fail(ConnectionRefusedError())
            if not self.wires.reaches(me, other):
                return fail(ConnectionError("nobody answers"))
            return (
                self.sites[other].answer(method, path, body).addCallback(lambda it: PeerReply(it.status, {}, it.body))
            )

        self.patch(end, "ask", ask)
        self.files[me] = OwnFiles(member.config)
        self.seen[me] = SeenClients(is_enabled=True)
        self.contexts[me] = ServerContext(tls_for_clients(member.config), station.clock)
        self._renewers[me] = CertificatesService(member.config, platform)
        self.successResultOf(self._renewers[me].startService())
        managed = build_certificates(
            member,
            reconfiguration=Reconfiguration(member, self.clock.seconds),
            random=platform.random,
            contexts=[self.contexts[me]],
            seen=self.seen[me],
            connected_clients=self.clients.setdefault(me, set()).copy,
            go_clients=self.go_clients.setdefault(me, set()).copy,
            renew=self._renewers[me].renew,
            share=lambda: self.share(),  # noqa: PLW0108 - a test may replace it later
        )
        self.sites[me] = PeerSite()
        managed.certificate_peers.serve(self.sites[me])
        managed.confirmer.serve(self.sites[me])
        self.deleters[me] = managed.delete_user
        self.methods[me] = {each.path.rpartition("/")[2]: each for each in managed.methods}
        reconciler = self.reconcilers[me] = managed.reconciler
        member.requests.reads.when_readable(reconciler.startService, lambda _: reconciler.startService())
        return member

    def stop(self, station: Station) -> None:
        self.until(lambda: self.reconcilers[station.member_id].running)
        self.reconcilers[station.member_id].stopService()
        self._renewers[station.member_id].stopService()
        super().stop(station)

    def jump(self, **time: float) -> None:
        """Set the wall clock ahead, and let the members do what is due."""
        self.skipped += timedelta(**time)
        self.run_for(3.0)

    # --- what members have -------------------------------------------------------------------------------

    @property
    def registry(self) -> CertificateRegistry:
        """The leader's register."""
        return self.leader().member.state.applier.registry

    def writer(self, member_id: int) -> RegistryWriter:
        """Changes the registry through a member, behind its reconciler's back."""
        member = self.stations[member_id].member
        return RegistryWriter(
            applier=member.state.applier, proposer=member.requests.proposer, random=member.host.random
        )

    def until_stage(self, stage: pb.Stage) -> None:
        """Run until the replacement of the CA is in this stage, and all members that run have carried it out."""
        registry = self.registry
        self.until(lambda: registry.authority.stage == stage)
        self.until(lambda: all(registry.progress(each).stage == stage for each in self.wires.ends))

    def home(self, member_id: int) -> Path:
        """The directory of a member's certificates."""
        return self.stations[member_id].directory / "pki"

    def issuers(self, member_id: int) -> list[x509.Name]:
        """Who has issued a member's certificates for server, peer and client."""
        return [each.issuer for each in self.files[member_id].certificates()]

    # --- calls -------------------------------------------------------------------------------------------

    def begin(
        self, name: str, request: Message, by: x509.Certificate | CallPeer | None = None, at: int = 1
    ) -> RecordedCall:
        """Begin a call, such as "Invite"; by default with the member's own ``client.crt``."""
        by = by or self.files[at].certificates()[-1]
        call = RecordedCall(self.methods[at][name], request.SerializeToString())
        call.peer = by if isinstance(by, CallPeer) else peer_with(by)
        return call.run()

    def answer(self, name: str, request: Message, by: x509.Certificate | CallPeer | None = None, at: int = 1) -> Any:
        """The response to a call that must succeed."""
        self.done(call := self.begin(name, request, by, at))
        self.assertIsNone(call.error)
        self.responses += call.sent
        return call.method.response.FromString(call.sent[0])

    def refused(
        self,
        name: str,
        request: Message,
        by: x509.Certificate | CallPeer | None = None,
        at: int = 1,
        code: Code = Code.FAILED_PRECONDITION,
    ) -> str:
        """The message of a call that must fail with ``code``."""
        self.done(call := self.begin(name, request, by, at))
        assert isinstance(call.error, KVError), call.error
        self.assertEqual(call.error.code, code, call.error.text)
        return call.error.text

    def invitation(self, name: str, *, is_member: bool = False) -> pb.InviteRequest:
        """The request for an invitation."""
        public_key = Ed25519PrivateKey.generate().public_key().public_bytes_raw()
        return pb.InviteRequest(name=name, is_member=is_member, public_key=public_key)

    def invite(self, name: str, *, is_member: bool = False, at: int = 1) -> x509.Certificate:
        """The certificate of a new invitation."""
        response = self.answer("Invite", self.invitation(name, is_member=is_member), at=at)
        return x509.load_der_x509_certificate(response.invitation.certificate)

    def redeem(self, invitation: x509.Certificate, keys: Sequence[Key], at: int = 1) -> list[x509.Certificate]:
        """The certificates for an invitation."""
        response = self.answer("Redeem", redemption(keys), invitation, at)
        return [x509.load_pem_x509_certificate(each) for each in response.certificates]

    def user(self, name: str) -> x509.Certificate:
        """The certificate of a newly invited user."""
        return self.redeem(self.invite(name), [new_key()])[0]

    def renewed(self, certificate: x509.Certificate, at: int = 1) -> x509.Certificate:
        """A client's certificate after it has asked for a renewal, and has connected again."""
        if content := self.answer("Renew", pb.RenewRequest(), certificate, at).certificate:
            certificate = x509.load_pem_x509_certificate(content)
        self.seen[at].saw(certificate.public_bytes(DER))
        return certificate
