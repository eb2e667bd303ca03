"""Tokens of users who have logged in."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from time import time  # noqa: TID251 - PyJWT compares with the system's clock
from types import SimpleNamespace

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from cryptography.x509.oid import NameOID
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from twistedkv.errors import RPCError
from twistedkv.pb.auth_pb2 import User
from twistedkv.server.auth import tokens as tokens_module
from twistedkv.server.auth.tokens import SimpleTokens, TokenOptionError, TokenProvider, open_tokens
from twistedkv.state.auth.caller import Caller


def at(revision, password_hash=b"first", series="a"):
    """The state of a cluster with the user alice, who is deleted if she has no hash."""
    users = {"alice": User(password=password_hash)} if password_hash else {}
    return SimpleNamespace(auth=SimpleNamespace(revision=revision, find=users.get), series=series)


class SimpleTokensTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.tokens = SimpleTokens(self.clock.seconds, 300)

    def test_a_token_expires_after_its_last_use(self) -> None:
        """Each use extends the lifetime. The returned revision is always the current one."""
        token = self.tokens.issue("alice", "x.7", at(1))
        for revision in (1, 2):
            self.clock.advance(299)
            self.assertEqual(self.tokens.owner(token, at(revision)), Caller("alice", revision))
        self.clock.advance(301)
        self.assertIsNone(self.tokens.owner(token, at(2)))

    def test_limit(self) -> None:
        """Beyond the limit, the token that was unused for the longest time is dropped."""
        self.patch(tokens_module, "MAX_TOKENS", 2)
        self.tokens.issue("alice", "a.1", at(1))
        self.tokens.issue("alice", "b.2", at(1))
        self.tokens.owner("a.1", at(1))
        self.tokens.issue("alice", "c.3", at(1))
        self.assertEqual([each for each in ("a.1", "b.2", "c.3") if self.tokens.owner(each, at(1))], ["a.1", "c.3"])
        self.assertEqual(self.tokens.count, 2)

    def test_invalidation(self) -> None:
        """The tokens of one user, or of all, can be invalidated."""
        for user, token in (("alice", "a.1"), ("bob", "b.2"), ("alice", "c.3"), ("bob", "d.4")):
            self.tokens.issue(user, token, at(1))
        self.tokens.forget("alice")
        self.assertEqual([self.tokens.owner(each, at(1)) for each in ("a.1", "c.3")], [None, None])
        self.assertEqual(self.tokens.owner("b.2", at(1)), Caller("bob", 1))
        self.tokens.clear()
        self.assertIsNone(self.tokens.owner("b.2", at(1)))

    def test_prefixes_differ(self) -> None:
        """A prefix is 16 random letters."""
        made = {self.tokens.prefix() for _ in range(100)}
        self.assertEqual(len(made), 100)
        self.assertTrue(all(len(each) == 16 and each.isalpha() for each in made))


class SignedTokensTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp())
        self.directory.mkdir()
        self.now_s = time()

    def open(self, option: str) -> TokenProvider:
        return open_tokens(option.replace("DIR", str(self.directory)), 300, Clock().seconds, lambda: self.now_s)

    def pair(self, name: str, key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey) -> None:
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (self.directory / f"{name}.key").write_bytes(private)
        public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        (self.directory / f"{name}.pub").write_bytes(public)
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, now, now + timedelta(days=1))
        algorithm = None if isinstance(key, ed25519.Ed25519PrivateKey) else SHA256()
        certificate = builder.sign(key, algorithm).public_bytes(Encoding.PEM)
        (self.directory / f"{name}.crt").write_bytes(certificate)
        (self.directory / f"{name}.pem").write_bytes(private + certificate)
        (self.directory / f"{name}.both").write_bytes(private + public)

    @slow
    def test_every_method(self) -> None:
        """A token is valid on each member that has the public key, or the HMAC secret."""
        self.pair("rsa", rsa.generate_private_key(65537, 2048))
        self.pair("ed", ed25519.Ed25519PrivateKey.generate())
        (self.directory / "secret").write_bytes(b"s" * 64)
        methods = [("EdDSA", "priv-key=DIR/ed.key", "pub-key=DIR/ed.pub")]
        for size, curve in (("256", ec.SECP256R1()), ("384", ec.SECP384R1()), ("512", ec.SECP521R1())):
            self.pair(f"ec{size}", ec.generate_private_key(curve))
            methods += (
                (f"HS{size}", "priv-key=DIR/secret", "priv-key=DIR/secret"),
                (f"RS{size}", "priv-key=DIR/rsa.key", "pub-key=DIR/rsa.pub"),
                (f"PS{size}", "priv-key=DIR/rsa.key,pub-key=DIR/rsa.pub", "pub-key=DIR/rsa.pub"),
                (f"ES{size}", f"priv-key=DIR/ec{size}.key", f"pub-key=DIR/ec{size}.pub"),
            )
        for method, signing, verifying in methods:
            token = self.open(f"jwt,sign-method={method},{signing}").issue("alice", "", at(7))
            for form in (".pub", ".crt", ".pem", ".both"):  # a certificate will do, also beside a private key
                verifier = self.open(f"jwt,{verifying.replace('.pub', form)},sign-method={method}")
                self.assertEqual(verifier.owner(token, at(9)), Caller("alice", 7))
                self.assertIsNone(verifier.owner(token[:-6], at(9)))
        self.assertRaises(RPCError, self.open("jwt,sign-method=RS256,pub-key=DIR/rsa.pub").issue, "alice", "", at(1))

    def test_invalid(self) -> None:
        """Expired tokens, those of another method, and those without a user or revision."""
        secret = b"s" * 64
        (self.directory / "secret").write_bytes(secret)
        tokens = self.open("jwt,sign-method=HS256,priv-key=DIR/secret,ttl=10m")
        self.assertIsNotNone(tokens.owner(tokens.issue("alice", "", at(1)), at(1)))
        self.now_s -= 601
        self.assertIsNone(tokens.owner(tokens.issue("alice", "", at(1)), at(1)))
        for claims, method in (
            ({"username": "alice", "revision": 1}, "HS512"),
            ({"username": "alice"}, "HS256"),
            ({"username": 7, "revision": 1}, "HS256"),
            ({"username": "alice", "revision": -1}, "HS256"),
        ):
            self.assertIsNone(tokens.owner(jwt.encode(claims, secret, method), at(1)), claims)
        self.assertIsNone(tokens.owner(jwt.encode({"username": "root", "revision": 1}, None, "none"), at(1)))

    def test_a_token_ends_with_its_password_and_its_series(self):
        """A restore sets the auth revision back, so the token is from a later one."""
        (self.directory / "secret").write_bytes(b"s" * 64)
        tokens = self.open("jwt,sign-method=HS256,priv-key=DIR/secret")
        token = tokens.issue("alice", ".4", at(9))
        self.assertEqual(tokens.owner(token, at(5)), Caller("alice", 9))
        for state in (at(5, b"second"), at(5, None), at(5, series="b"), at(9, series="b"), at(5, b"second", "")):
            self.assertIsNone(tokens.owner(token, state))
        # A member that lags waits for the login, but a restored one refuses the token at once.
        self.assertEqual([tokens.login_index(token, at(5, b"former", series)) for series in "ab"], [5, 0])

    def test_a_token_outlives_the_beginning_of_the_first_series(self):
        (self.directory / "secret").write_bytes(b"s" * 64)
        tokens = self.open("jwt,sign-method=HS256,priv-key=DIR/secret")
        self.assertEqual(tokens.owner(tokens.issue("alice", ".4", at(9, series="")), at(9)), Caller("alice", 9))
        self.assertEqual(tokens.owner(tokens.issue("alice", ".4", at(9)), at(9, series="")), Caller("alice", 9))

    def test_tokens_of_other_programs_need_only_the_claims_of_etcd(self):
        (self.directory / "secret").write_bytes(b"s" * 64)
        tokens = self.open("jwt,sign-method=HS256,priv-key=DIR/secret")
        token = jwt.encode({"username": "alice", "revision": 1000}, b"s" * 64, "HS256")
        self.assertEqual((tokens.owner(token, at(9)), tokens.login_index(token, at(9))), (Caller("alice", 1000), 0))

    def test_options(self) -> None:
        """Each invalid option has an error message of one line."""
        self.pair("rsa", rsa.generate_private_key(65537, 2048))
        self.pair("other", rsa.generate_private_key(65537, 2048))
        (self.directory / "damaged").write_bytes(b"-----BEGIN PRIVATE KEY-----\nx")
        for option in (
            "none",
            "jwt",
            "jwt,sign-method=RS128,priv-key=DIR/rsa.key",
            "jwt,sign-method=RS256",
            "jwt,sign-method=HS256",
            "jwt,sign-method=HS256,priv-key=DIR/rsa.key",
            "jwt,sign-method=ES256,priv-key=DIR/rsa.key",
            "jwt,sign-method=RS256,priv-key=DIR/missing",
            "jwt,sign-method=RS256,priv-key=DIR/damaged",
            "jwt,sign-method=RS256,priv-key=DIR/rsa.key,pub-key=DIR/other.pub",
            "jwt,sign-method=RS256,priv-key=DIR/rsa.key,pub-key=DIR/other.crt",
            "jwt,sign-method=RS256,pub-key=DIR/rsa.key",
            "jwt,sign-method=ES256,pub-key=DIR/rsa.crt",
            "jwt,sign-method=RS256,priv-key=DIR/rsa.key,ttl=soon",
            "jwt,sign-method=RS256,priv-key=DIR/rsa.key,color=red",
        ):
            error = self.assertRaises(TokenOptionError, self.open, option)
            self.assertRegex(str(error), r"\A--auth-token.*: \S.*\Z")
