"""Users learn and change nothing outside their permissions. :mod:`tests.long.api.test_isolation` has more cases."""

from pathlib import Path

from cryptography import x509
from google.protobuf.message import Message
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.reconcilers import BEGIN, own_options, peer_with, redemption
from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from tests.support.security.isolation import run_case
from twistedkv.app.pki.files.authority import existing_issuer
from twistedkv.app.pki.files.directory import read_certificate
from twistedkv.app.pki.files.issuing import ensure_certificates
from twistedkv.app.pki.files.signing import subject_of
from twistedkv.errors import Code
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.pb.rpc_pb2 import AuthUserGrantRoleRequest
from twistedkv.protocols.tls.issued import DER, INVITED, key_pem, new_key


class IsolationTests(SynchronousTestCase):
    def test_users_stay_in_their_ranges(self) -> None:
        """In random cases, a user cannot tell two stores apart that differ only outside the user's ranges."""
        for seed in range(15):
            self.assertEqual(run_case(seed), "", f"seed {seed}")


class CertificateIsolationTests(SynchronousTestCase):
    """A member with authentication that manages its certificates, and the users root, ann and bob."""

    def setUp(self) -> None:
        directory, clock = Path(self.mktemp()), Clock()
        clock.advance(BEGIN.timestamp())
        files = ensure_certificates(directory / "pki", (), now=BEGIN)
        self.own = read_certificate(files.client)
        self.member = ServingMember(clock=clock, data_dir=str(directory), **own_options(directory, "192.0.2.1"))
        self.addCleanup(self.member.stop)
        self.issuer = existing_issuer(files.ca, BEGIN)
        self.root, self.ann, self.bob = (
            self.issuer.issue(subject_of(name, INVITED), new_key().public_key(), BEGIN)
            for name in ("root", "ann", "bob")
        )
        self.member.access.by_certificate = False
        self.member.add_user("ann")
        self.member.add_user("bob")
        self.member.enable_auth()
        self.member.answer("UserGrantRole", AuthUserGrantRoleRequest(user="bob", role="root"), "root")
        self.assertIsNone(self.call("Adopt", pb.AdoptRequest(), self.root).error)

    def call(self, name: str, request: Message, certificate: x509.Certificate) -> RecordedCall:
        call = RecordedCall(self.member.methods[name], request.SerializeToString())
        call.peer = peer_with(certificate)
        call.run()
        self.member.turn()
        return call

    def test_every_call(self) -> None:
        """Without both the role root and an administrator's certificate, a user can only renew its own certificate."""
        requests = {
            "Invite": pb.InviteRequest(name="root", public_key=bytes(32)),
            "Redeem": redemption([new_key()]),
            "List": pb.ListRequest(),
            "Revoke": pb.RevokeRequest(certificate=self.bob.public_bytes(DER)),
            "Rotate": pb.RotateRequest(),
            "Adopt": pb.AdoptRequest(private_key=key_pem(self.issuer.key)),
        }
        self.assertEqual({*requests, "Renew"}, set(pb.DESCRIPTOR.services_by_name["Certificates"].methods_by_name))
        last_index = self.member.node.log.last_index
        for each in (self.ann, self.bob, self.own):
            for name, request in requests.items():
                call = self.call(name, request, each)
                self.assertIn(getattr(call.error, "code", None), (Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT), name)
            response = pb.RenewResponse.FromString(self.call("Renew", pb.RenewRequest(is_forced=True), each).sent[0])
            renewed = x509.load_pem_x509_certificate(response.certificate)
            self.assertEqual((renewed.subject, renewed.public_key()), (each.subject, each.public_key()))
        self.assertEqual(self.member.node.log.last_index, last_index)
        del requests["Redeem"]
        for name, request in requests.items():
            self.assertIsNone(self.call(name, request, self.root).error, name)
