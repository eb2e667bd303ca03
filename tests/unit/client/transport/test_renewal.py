"""A client renews its certificate, and changes to new connections."""

import errno
import fcntl
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.logs import logged_warnings
from tests.support.security.certificates import authority
from tests.support.security.pki import ensure_certificates
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.directory import CertificateFiles, own_key, read_certificate
from twistedkv.app.pki.files.signing import Issuer, subject_of
from twistedkv.client.transport.renewal import LOOK_S, CertificateRenewer, check_file, is_check_due
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb.certificates_pb2 import RenewResponse
from twistedkv.pb.methods import PUT, RANGE, SNAPSHOT, WATCH
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest, SnapshotRequest
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import INVITED, PEM


class RenewalTests(SynchronousTestCase):
    """The test stands in for the channel."""

    def setUp(self) -> None:
        self.home = Path(self.mktemp())
        files = ensure_certificates(self.home / "old")
        self.ca, self.certificate, self.key = files.ca.certificate, files.client.certificate, files.client.key
        self.new_ca = ensure_certificates(self.home / "new").ca.certificate.read_bytes()
        self.files = TLSConfig(str(self.certificate), str(self.key), str(self.ca))
        self.answer: Any = RenewResponse(certificate=b"new\n", authorities=self.new_ca)
        self.events: list[str] = []
        self.clock = Clock()
        self.renewer = CertificateRenewer(self, self.files, self.clock)

    async def unary(self, method: Any, request: Any) -> Any:
        self.events.append("ask")
        if isinstance(self.answer, Exception):
            raise self.answer
        return await self.answer if isinstance(self.answer, Deferred) else self.answer

    def reconnect(self) -> None:
        self.events.append("reconnect")

    def start(self) -> None:
        check_file(self.certificate).touch()
        os.utime(check_file(self.certificate), (0, 0))
        self.renewer.start()
        self.clock.advance(0)

    def test_only_marked_files(self) -> None:
        """A certificate that is not from ``login`` is left alone."""
        self.renewer.start()
        self.assertEqual((self.clock.getDelayedCalls(), is_check_due(self.files)), ([], False))

    def invited(self, age_days: int) -> None:
        """Make the certificate a copy of one from ``login``."""
        pairs = CertificateFiles.at(self.home / "old")
        issuer = Issuer(read_certificate(pairs.ca), own_key(pairs.ca))
        then = datetime.now(UTC) - timedelta(days=age_days)
        made = issuer.issue(subject_of("shop", INVITED), own_key(pairs.client).public_key(), ClockRange.of(then))
        self.certificate.write_bytes(made.public_bytes(PEM))

    def test_copy_of_a_login(self) -> None:
        """Copies of a login's three files are renewed, too."""
        self.invited(0)
        self.renewer.start()
        self.clock.advance(0)
        self.assertEqual((self.certificate.read_bytes(), is_check_due(self.files)), (b"new\n", False))

    def test_read_only_copy(self) -> None:
        """Files that cannot be written cause no calls until their last month, and then one warning."""
        warnings = logged_warnings(self)
        self.patch(os, "access", lambda *_: False)
        self.answer = PermissionError()
        self.invited(300)
        self.assertFalse(is_check_due(self.files))
        self.invited(360)
        self.renewer.start()
        self.clock.pump([0, LOOK_S, LOOK_S])
        self.assertEqual((self.events, len(warnings)), (["ask"], 1))

    def test_renews_once(self) -> None:
        """The files are replaced and used at once. They keep their mode, and all that others have added."""
        added = b"# a comment\n" + authority(self.home / "other").certificate.read_bytes()
        added += b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"  # one that cryptography refuses
        self.ca.write_bytes(self.ca.read_bytes() + added)
        self.certificate.chmod(0o640)
        self.start()
        self.clock.pump([LOOK_S] * 3)
        self.assertEqual(self.events, ["ask", "reconnect", "ask"])
        self.assertEqual((self.certificate.read_bytes(), self.ca.read_bytes()), (b"new\n", self.new_ca + added))
        self.assertEqual(self.certificate.stat().st_mode & 0o777, 0o640)

    def test_mount_points(self) -> None:
        """Files that cannot be replaced are overwritten, but not because the disk is full."""

        def refuse(source: Path, target: Path) -> None:
            if target in (self.ca.resolve(), self.certificate.resolve()):
                raise OSError(number, os.strerror(number))
            source.rename(target)

        self.patch(Path, "replace", refuse)
        before = self.ca.read_bytes()
        number = errno.ENOSPC
        self.failureResultOf(self.renewer.renew(), OSError)
        self.assertEqual(self.ca.read_bytes(), before)
        number = errno.EBUSY
        self.successResultOf(self.renewer.renew())
        self.assertEqual((self.certificate.read_bytes(), self.ca.read_bytes()), (b"new\n", self.new_ca))
        self.assertEqual(list(self.ca.parent.glob("*.new")), [])

    def test_shared_with_another_cluster(self) -> None:
        """A CA of the same name stays where it is, through a replacement that ends after the certificate's renewal."""
        other, old = ensure_certificates(self.home / "other").ca.certificate.read_bytes(), self.ca.read_bytes()
        renewed = (self.home / "new" / "client.crt").read_bytes()
        self.ca.write_bytes(other + old + b"# the end")
        for certificate, authorities in ((b"", old), (renewed, old + self.new_ca), (b"", self.new_ca)):
            self.answer = RenewResponse(certificate=certificate, authorities=authorities)
            self.successResultOf(CertificateRenewer(self, self.files, self.clock).renew())
            self.assertEqual(self.ca.read_bytes(), other + authorities + b"# the end")

    def test_list_of_an_earlier_certificate(self) -> None:
        """The CAs of the cluster whose certificate had this path before are not taken for this cluster's."""
        old = self.ca.read_bytes()
        self.answer = RenewResponse(authorities=old + self.new_ca)
        self.successResultOf(self.renewer.renew())
        other = ensure_certificates(self.home / "other")
        self.certificate.write_bytes(other.client.certificate.read_bytes())
        self.answer = RenewResponse(authorities=other.ca.certificate.read_bytes())
        self.successResultOf(self.renewer.renew())
        self.assertEqual(self.ca.read_bytes(), self.answer.authorities + old + self.new_ca)

    def test_key_in_the_same_file(self) -> None:
        """A file with both the certificate and the key keeps the key."""
        key = self.key.read_bytes()
        self.key.write_bytes(self.certificate.read_bytes() + key)
        self.successResultOf(CertificateRenewer(self, TLSConfig(str(self.key), str(self.key)), self.clock).renew())
        self.assertEqual(self.key.read_bytes(), b"new\n" + key)

    def test_all_in_one_file(self) -> None:
        """A file with the certificate, its key and the CA is refused, and stays usable."""
        self.key.write_bytes(content := self.certificate.read_bytes() + self.key.read_bytes() + self.ca.read_bytes())
        files = TLSConfig(str(self.key), str(self.key), str(self.key))
        self.failureResultOf(CertificateRenewer(self, files, self.clock).renew(), ValueError)
        self.assertEqual(self.key.read_bytes(), content)

    def test_without_locks(self) -> None:
        """The lock is requested on a writable file, as NFS needs it, and its failure does not prevent the renewal."""
        writable = []

        def flock(descriptor: int, operation: int) -> None:
            if os.path.samestat(os.fstat(descriptor), self.key.stat()):
                writable.append(fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR)
            raise OSError(errno.ENOLCK, "no locks available")

        self.patch(fcntl, "flock", flock)
        self.successResultOf(self.renewer.renew())
        self.assertEqual((writable, self.certificate.read_bytes()), ([True], b"new\n"))

    def test_renewed_by_another_process(self) -> None:
        """A changed file is used, also if this process fails to renew."""
        self.answer = PermissionError()
        self.start()
        self.certificate.write_bytes(b"other")
        self.clock.pump([LOOK_S] * 3)
        self.assertEqual(self.events.count("reconnect"), 1)

    def test_failures(self) -> None:
        """An outage is not logged, a refusal is logged once, and both are tried again."""
        warnings, good = logged_warnings(self), self.answer
        self.answer = RPCError(Code.UNAVAILABLE, "down")
        self.start()
        self.assertEqual(warnings, [])
        self.answer = RPCError(Code.FAILED_PRECONDITION, "refused")
        self.clock.pump([LOOK_S] * 2)
        self.assertEqual(len(warnings), 1)
        self.answer = good
        self.clock.advance(LOOK_S)
        self.assertEqual(self.certificate.read_bytes(), b"new\n")

    def test_stop(self) -> None:
        """The end of a program waits for a renewal, but not for long, and leaves no timer."""
        self.answer = Deferred()
        self.start()
        stopping = ensureDeferred(self.renewer.stop())
        self.assertNoResult(stopping)
        self.clock.advance(3)
        self.successResultOf(stopping)
        self.assertEqual(self.clock.getDelayedCalls(), [])


class ReconnectTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.held: list[Call] = []
        for method in (PUT, SNAPSHOT):
            self.cluster.replace(ServerMethod(method, self.held.append))
        self.used = self.channel()

    def test_calls_are_completed(self) -> None:
        """New calls use a new connection. The old one ends, and its watches with it, when its calls are answered."""
        put = self.begin(self.used.unary(PUT, PutRequest(key=b"k")))
        event = self.begin(anext(self.run_now(self.used.stream(WATCH))))
        self.used.reconnect()
        self.run_now(self.used.unary(RANGE, RangeRequest(key=b"k")))
        self.cluster.advance(1)
        self.assertEqual(self.cluster.accepted, [1, 1])
        self.assertNoResult(event)
        self.held[0].reply(b"")
        self.cluster.advance(1)
        self.successResultOf(put)
        self.assertEqual(self.failureResultOf(event, KVError).value.code, Code.UNAVAILABLE)

    def test_download(self) -> None:
        """A snapshot, which cannot be resumed, keeps the old connection open until the channel is closed."""
        stream = self.run_now(self.used.stream(SNAPSHOT))
        stream.send(SnapshotRequest())
        stream.half_close()
        part = self.begin(anext(stream))
        self.used.reconnect()
        self.cluster.advance(1)
        self.assertNoResult(part)
        self.run_now(self.used.close())
        self.failureResultOf(part, KVError)
