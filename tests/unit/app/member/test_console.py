"""Who may sign in to the console of a member, and with which certificate it asks the others."""

from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.security.pki import ensure_certificates, issue_user_certificate, with_own_certificates
from twistedkv.app.member.console import MemberLogin
from twistedkv.app.pki.files.directory import KeyPairFiles
from twistedkv.app.pki.files.options import tls_for_other_members
from twistedkv.config.load import load_config
from twistedkv.console.sessions import ConsoleSession, LoginMethod
from twistedkv.errors import AuthFailedError
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.tls.contexts import TLSConfig

ANN = CallPeer("192.0.2.1", 50000, "ann", secure=True)
STRANGER = CallPeer("192.0.2.2", 50000, None, secure=True, lacks_certificate=True)


class MemberLoginTests(SynchronousTestCase):
    """A member with the users root and ann."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.member.add_user("ann")

    def sign_in(self, browser: CallPeer, pair: KeyPairFiles | None = None) -> ConsoleSession:
        """Sign in without a password, on a member that has this certificate."""
        tls = TLSConfig() if pair is None else TLSConfig(str(pair.certificate), str(pair.key))
        login = MemberLogin("m1", self.member.clock, self.member.access, self.fail, tls)
        self.assertIs(login.needs(browser), LoginMethod.NONE)
        return self.successResultOf(Deferred.fromCoroutine(login.admit(browser, "", "")))

    def test_certificates(self) -> None:
        """A session belongs to the certificate with which it began, as long as that means the same user."""
        before = self.sign_in(ANN)
        self.assertEqual([before.is_valid(each) for each in (ANN, STRANGER)], [True, False])
        self.member.enable_auth()
        after = self.sign_in(ANN)
        root = ANN._replace(common_name="root")
        self.assertEqual((before.user, after.user), ("", "ann"))
        self.assertEqual([before.is_certified, after.is_certified], [False, True])
        self.assertFalse(before.is_valid(ANN))
        self.assertEqual([after.is_valid(each) for each in (ANN, STRANGER, root)], [True, False, False])

    def test_shared_memory(self) -> None:
        """All sessions take the memory for their plans from one budget."""
        login = MemberLogin("m1", self.member.clock, self.member.access, self.fail, TLSConfig())
        one, other = (self.successResultOf(Deferred.fromCoroutine(login.admit(ANN, "", ""))) for _ in range(2))
        self.assertIs(one.resources, other.resources)

    def test_no_user(self) -> None:
        """A browser that needs a password gets no session by leaving the user's name empty."""
        self.member.enable_auth()
        login = MemberLogin("m1", self.member.clock, self.member.access, self.fail, TLSConfig())
        self.failureResultOf(Deferred.fromCoroutine(login.admit(STRANGER, "", "")), AuthFailedError)

    def test_rights_of_the_member(self) -> None:
        """A browser's user does not get the rights of a user whom the member's own certificate names."""
        self.member.enable_auth()
        pki = Path(self.mktemp())
        usual, named = ensure_certificates(pki).peer, issue_user_certificate(pki, "root")
        used = [self.sign_in(ANN, pair).channel.http_context.config.cert_file for pair in (usual, named)]
        self.assertEqual(used, [str(usual.certificate), ""])


class CertificateTests(SynchronousTestCase):
    def test_own_certificates(self) -> None:
        """The server certificate that a member creates is not valid for clients, so it uses the client's."""
        data = Path(self.mktemp()).absolute()
        config = with_own_certificates(load_config({"data-dir": str(data)}, {}))
        self.assertEqual(tls_for_other_members(config).cert_file, str(data / "pki" / "client.crt"))
        given = load_config({"data-dir": str(data), "cert-file": "a.crt", "key-file": "a.key"}, {})
        self.assertEqual(tls_for_other_members(given).cert_file, given.cert_file)
