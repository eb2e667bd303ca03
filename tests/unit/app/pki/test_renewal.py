"""A member creates, renews and gets its certificates with nothing but its platform: no real clock, thread or socket."""

from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.reconcilers import BEGIN, ReconcilerCase, SetPlatform, own_options
from twistedkv.app.pki.cluster.joining import join
from twistedkv.app.pki.files.automatic import remember_authority, with_own_certificates
from twistedkv.app.pki.files.directory import CertificateFileError, read_certificate
from twistedkv.app.pki.files.issuing import LOOPBACK, ensure_certificates
from twistedkv.app.pki.files.options import own_files
from twistedkv.app.pki.files.signing import LEAF_DAYS, host_names, is_signed_by
from twistedkv.app.pki.renewal import INTERVAL_S, CertificatesService
from twistedkv.config.invitations import InvitationToken
from twistedkv.config.load import load_config
from twistedkv.config.options import Config
from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest, RedeemResponse
from twistedkv.storage.wal.files import WAL


class Machine(SetPlatform):
    """A machine with one address, whose threads return what the test says."""

    def __init__(self, clock: Clock, now: Callable[[], datetime]) -> None:
        super().__init__(clock, now, "machine")
        self.threads: list[Deferred[Any]] = []

    def own_addresses(self, wildcard: str) -> list[str]:
        return ["192.0.2.9"]

    def in_thread(self, blocking: Callable[[], Any]) -> Deferred[Any]:
        self.threads.append(Deferred())
        return self.threads[-1]


class RenewalTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.now = BEGIN
        self.machine = Machine(self.clock, lambda: self.now)

    def service(self, **options: str) -> CertificatesService:
        flags = {
            "data-dir": self.mktemp(),
            "listen-client-urls": "https://0.0.0.0:2379",
            "advertise-client-urls": "https://kv.example:2379",
            "listen-peer-urls": "https://127.0.0.1:2380",
            **{name.replace("_", "-"): value for name, value in options.items()},
        }
        self.config = load_config(flags, {})
        self.files = own_files(self.config)
        service = CertificatesService(self.config, self.machine)
        self.addCleanup(service.stopService)
        return service

    def set_clock(self, days: int) -> None:
        self.now = BEGIN + timedelta(days=days)
        self.clock.advance(INTERVAL_S)

    def created_on_day(self) -> int:
        """When the server's certificate was created, in days since the beginning."""
        return (read_certificate(self.files.server).not_valid_after_utc - BEGIN).days - LEAF_DAYS

    def test_names(self) -> None:
        """The certificates have the name and the addresses of the platform's machine."""
        self.successResultOf(self.service().startService())
        names = host_names(read_certificate(self.files.server))
        self.assertEqual(set(names), {*LOOPBACK, "machine", "192.0.2.9", "0.0.0.0", "kv.example"})

    def test_clock_jumps(self) -> None:
        """The certificates are renewed as soon as the wall clock has jumped, in either direction."""
        self.successResultOf(self.service().startService())
        self.set_clock(days=100)
        self.assertEqual(self.created_on_day(), 0)
        self.set_clock(days=2000)
        self.assertEqual(self.created_on_day(), 2000)
        self.set_clock(days=101)
        self.assertEqual(self.created_on_day(), 101)

    def test_files_are_checked_hourly(self) -> None:
        """Between two hours, no file is looked at."""
        self.successResultOf(self.service().startService())
        self.files.server.certificate.unlink()
        self.clock.advance(3500)
        self.assertFalse(self.files.server.certificate.exists())
        self.clock.advance(100)
        self.assertTrue(self.files.server.certificate.exists())

    def test_named_files_at_the_start(self) -> None:
        """A member whose options name its own files renews them, too, before it uses them."""
        data_dir = Path(self.mktemp())
        ensure_certificates(data_dir / "pki", (), now=BEGIN)
        self.set_clock(days=400)
        service = self.service(data_dir=str(data_dir), **own_options(data_dir, "192.0.2.9"))
        self.successResultOf(service.startService())
        self.assertEqual(self.created_on_day(), 400)

    def test_failure(self) -> None:
        """A renewal that fails is logged once, and repeated until it succeeds."""
        self.successResultOf(self.service().startService())
        warnings = logged_warnings(self)
        key = self.files.ca.key.read_bytes()
        self.files.ca.key.write_bytes(b"damaged")
        for _ in range(3):
            self.set_clock(days=300)
        self.assertEqual((self.created_on_day(), len(warnings)), (0, 1))
        self.files.ca.key.write_bytes(key)
        self.clock.advance(INTERVAL_S)
        self.assertEqual(self.created_on_day(), 300)

    def test_not_beside_a_thread(self) -> None:
        """While a thread fetches the CA from the database, no renewal creates another CA in its directory."""
        service = self.service(storage="postgresql://127.0.0.1:1/never-opened", log_in_storage="true")
        starting = service.startService()
        self.machine.threads.pop().callback(None)  # the WAL is in the database
        self.set_clock(days=1)
        self.assertFalse(self.files.ca.certificate.exists())
        self.machine.threads.pop().callback(with_own_certificates(self.config, self.machine))
        self.successResultOf(starting)

        sharing = Deferred.fromCoroutine(service.share_authority())
        moved = self.files.ca.certificate.rename(self.mktemp())
        self.set_clock(days=300)
        self.assertFalse(self.files.ca.certificate.exists())
        moved.rename(self.files.ca.certificate)
        self.machine.threads.pop().callback(None)
        self.successResultOf(sharing)
        self.clock.advance(INTERVAL_S)
        self.assertEqual(self.created_on_day(), 300)


class InvitedMachine(Machine):
    """A machine that redeems its invitation by a direct call to member 1."""

    def __init__(self, case: ReconcilerCase) -> None:
        super().__init__(case.clock, lambda: case.now)
        self._case = case

    def address_towards(self, urls: Sequence[str]) -> str:
        return "192.0.2.99"

    def check_ports(self, config: Config) -> None:
        """All ports are free."""

    def in_thread(self, function, pool=None):
        return maybeDeferred(function)

    async def redeem(self, invitation: Invitation, request: RedeemRequest, scratch: Path) -> RedeemResponse:
        call = self._case.begin("Redeem", request, x509.load_der_x509_certificate(invitation.certificate))
        while not call.done:
            await deferLater(self.reactor, 0.01)
        if call.error is not None:
            raise call.error
        return RedeemResponse.FromString(call.sent[0])


class JoinTests(ReconcilerCase):
    def test_join(self) -> None:
        """An invited member waits until the cluster takes a learner, and gets certificates for its machine."""
        self.found()
        invitation = self.answer("Invite", self.invitation("d", is_member=True)).invitation
        flags = {"join": InvitationToken(invitation).text, "address": "192.0.2.9", "data-dir": self.mktemp()}
        service = CertificatesService(load_config(flags, {}), InvitedMachine(self))
        starting = service.startService()
        self.until(lambda: service.config.peer_cert_file)
        self.successResultOf(starting)
        service.stopService()

        peer = read_certificate(own_files(service.config).peer)
        self.assertTrue(is_signed_by(peer, self.first_issuer.certificate))
        self.assertEqual(set(host_names(peer)), {*LOOPBACK, "machine", "192.0.2.9", "192.0.2.99"})
        learners = [each for each in self.stations[1].member.cluster.membership.listed() if each.is_learner]
        self.assertEqual([each.peer_urls for each in learners], [("https://192.0.2.9:2380",)])

    def test_lost_certificates(self) -> None:
        """A member that has joined and then lost ``pki`` is told so, and does not redeem its invitation again."""
        self.found()
        invitation = self.answer("Invite", self.invitation("d", is_member=True)).invitation
        flags = {"join": InvitationToken(invitation).text, "address": "192.0.2.9", "data-dir": self.mktemp()}
        config = load_config(flags, {})
        WAL.create(config.wal_directory, b"", keyring=None).close()
        remember_authority(config)
        self.failureResultOf(Deferred.fromCoroutine(join(config, InvitedMachine(self))), CertificateFileError)
        self.assertFalse(config.own_certificates_directory.exists())
