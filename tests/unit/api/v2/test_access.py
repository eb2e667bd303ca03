"""Who may do what by the v2 API: guests, users with passwords, users with certificates, and root."""

import binascii
from collections.abc import Coroutine
from typing import Any

import bcrypt
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import QUICK, Threads
from tests.support.protocols.httpfakes import v2_access
from twistedkv.api.v2.access import BasicCredentials, V2AccessControl, basic_credentials
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.protocols.rpc import CallPeer
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.state.v2.auth import GUEST_ROLE, V2Permissions, V2Role, V2User
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub

_HASHES = {name: bcrypt.hashpw(name.encode(), bcrypt.gensalt(QUICK, b"2a")).decode() for name in ("root", "bob", "eve")}


def basic(user: str, password: str) -> str:
    """The field that says so."""
    return "Basic " + binascii.b2a_base64(f"{user}:{password}".encode(), newline=False).decode()


def request(method: str = "GET", authorization: str = "", common_name: str | None = None) -> V2Request:
    """A request, as far as access goes."""
    fields = (("authorization", authorization),) if authorization else ()
    return V2Request(
        method, "/v2/keys/x", "", fields, b"", CallPeer("127.0.0.1", 1, common_name, common_name is not None)
    )


class CredentialsTests(SynchronousTestCase):
    def test_what_is_understood(self) -> None:
        """The name of the scheme is case-insensitive, and the password may have colons and be Latin-1."""
        for field, expected in (
            ("Basic cm9vdDpwdw==", BasicCredentials("root", b"pw")),
            ("bASIC cm9vdDpwdw==", BasicCredentials("root", b"pw")),
            ("Basic Og==", BasicCredentials("", b"")),
            ("Basic YTpiOmM=", BasicCredentials("a", b"b:c")),
            ("Basic /zr/", BasicCredentials("ÿ", "ÿ".encode())),  # Latin-1
            ("Basic w786w78=", BasicCredentials("ÿ", "ÿ".encode())),
        ):
            self.assertEqual(basic_credentials(field), expected)

    def test_what_is_not(self) -> None:
        """Other schemes, invalid base64 and credentials without a colon are rejected."""
        for field in (
            *("", "Basic", "Basic ", "Bearer x", "Basic  cm9vdDpwdw==", "Basic cm9vdDpwdw", "Basic cm9vdDpwdw== "),
            *("Basic !!!", "Basic cm9vdA==", "Basiccm9vdDpwdw==", "Basic cm9v\u00e9DpwdwA", "Basic cm9vdDpwdw==cm9v"),
        ):
            self.assertIsNone(basic_credentials(field), field)


class GateTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.store = V2Store(V2Hub())
        self.threads = Threads()
        self.gate = self.made(by_certificate=False)
        self.put("/2/enabled", "true")
        self.role("guest", V2Permissions(("/pub*",)))
        self.role("rr", V2Permissions(("/r*",), ("/r/w", "/t/*")))
        self.user("root")
        self.user("bob", "nowhere", "rr")
        self.user("eve", "root")

    def made(self, *, by_certificate: bool) -> V2AccessControl:
        """Access control by the users and roles in the store."""
        return v2_access(self.store, PasswordHasher(self.threads, QUICK), by_certificate=by_certificate)

    def put(self, path: str, value: str) -> None:
        """Have ``value`` in the store."""
        self.store.set(path, False, value)

    def role(self, name: str, permissions: V2Permissions) -> None:
        """Have such a role."""
        self.put(f"/2/roles/{name}", V2Role(name, permissions).encoded())

    def user(self, name: str, *roles: str) -> None:
        """Have such a user, the name as the password."""
        self.put(f"/2/users/{name}", V2User(name, _HASHES[name], roles).encoded())

    def answer(self, verdict: Coroutine[Any, Any, bool]) -> bool:
        """One that comes at once."""
        return self.successResultOf(Deferred.fromCoroutine(verdict))

    def may(self, method: str, key: str, field: str = "", *, recursive: bool = False, cn: str | None = None) -> bool:
        """Whether a client may."""
        return self.answer(self.gate.may_use_key(request(method, field, cn), key, recursive)) is not None

    def test_everybody_while_it_is_off(self) -> None:
        """While authentication is disabled, all clients may do everything, and no password is checked."""
        for off in ("false", None):
            if off is None:
                self.store.delete("/2", recursive=True)
            else:
                self.put("/2/enabled", off)
            for field in ("", basic("bob", "wrong"), "rubbish"):
                self.assertIs(self.gate.open_to_all(), True)
                self.assertIs(self.answer(self.gate.may_administer(request("POST", field))), True)
                self.assertIs(self.answer(self.gate.is_root(request("GET", field))), True)
        self.assertEqual(self.threads.runs, 0)

    def test_a_check_that_is_off_counts_one_read(self) -> None:
        """While authentication is disabled, each check counts as one read in the store's statistics, as in etcd."""
        self.store.delete("/2", recursive=True)
        before = dict(self.store.counters.counts)
        self.gate.open_to_all()
        after = self.store.counters.counts
        self.assertEqual(
            {name: after[name] - before[name] for name in after if after[name] != before[name]}, {"getsFail": 1}
        )

    def test_guests(self) -> None:
        """Clients without credentials have the permissions of the role guest, also for recursive requests."""
        for method, key, recursive, allowed in (
            ("GET", "/pub", False, True),
            ("HEAD", "/public/x", True, True),
            ("GET", "/x", False, False),
            ("GET", "", False, False),
            ("PUT", "/pub", False, False),
            ("POST", "/pub", False, False),
            ("DELETE", "/pub", True, False),
        ):
            self.assertIs(self.may(method, key, recursive=recursive), allowed, (method, key))
        self.role("guest", V2Permissions(("/one",)))
        self.assertTrue(self.may("GET", "/one", recursive=True))
        self.store.delete("/2/roles/guest")
        self.assertFalse(self.may("GET", "/one"))
        self.put("/2/roles/guest", "rubbish")
        self.assertFalse(self.may("GET", "/one"))
        self.assertEqual(self.threads.runs, 0)

    def test_the_guest_of_the_beginning(self) -> None:
        """The initial role guest permits everything except requests for the root without its slash."""
        self.put("/2/roles/guest", GUEST_ROLE.encoded())
        self.assertTrue(self.may("PUT", "/x"))
        self.assertTrue(self.may("DELETE", "/", recursive=True))
        self.assertFalse(self.may("GET", ""))

    def test_users(self) -> None:
        """Users have the permissions of all their roles. Recursive requests need a pattern for all their keys."""
        bob = basic("bob", "bob")
        for method, key, recursive, allowed in (
            ("GET", "/r", False, True),
            ("GET", "/rx", True, True),
            ("GET", "/t/x", False, False),
            ("GET", "", True, False),
            ("GET", "/pub", False, False),  # a user is no guest
            ("DELETE", "/r/w", False, True),
            ("DELETE", "/r/w", True, False),
            ("DELETE", "/t", True, False),
            ("DELETE", "/t/", True, True),
            ("PUT", "/t/zz", True, True),
            ("POST", "/t", False, False),
        ):
            self.assertIs(self.may(method, key, bob, recursive=recursive), allowed, (method, key, recursive))

    def test_root_and_its_role(self) -> None:
        """Only users with the role root may change more than keys."""
        for name, allowed in (("root", True), ("eve", True), ("bob", False)):
            field = basic(name, name)
            self.assertIs(self.may("DELETE", "", field, recursive=True), allowed)
            self.assertIs(self.answer(self.gate.may_administer(request("POST", field))), allowed)
            self.assertIs(self.answer(self.gate.is_root(request("GET", field))), allowed)
        self.assertFalse(self.answer(self.gate.may_administer(request("PUT"))))
        self.assertFalse(self.answer(self.gate.is_root(request("GET"))))
        for method in ("GET", "HEAD"):
            self.assertIs(self.answer(self.gate.may_administer(request(method))), True)

    def test_wrong_credentials(self) -> None:
        """Clients with wrong credentials do not even have the permissions of guests."""
        for field in (
            basic("bob", "wrong"),
            basic("nobody", "x"),
            basic("", ""),
            "Bearer x",
            "Basic !",
            basic("users", "x"),
        ):
            self.assertFalse(self.may("GET", "/pub", field), field)
            self.assertFalse(self.answer(self.gate.is_root(request("GET", field))), field)

    def test_the_first_field_counts(self) -> None:
        """If there are several ``Authorization`` fields, only the first one is used."""
        asked = request()._replace(
            fields=(("authorization", basic("bob", "wrong")), ("authorization", basic("bob", "bob")))
        )
        self.assertFalse(self.answer(self.gate.may_use_key(asked, "/r", False)))

    def test_changes_count_at_once(self) -> None:
        """Changes of roles and passwords, and the removal of users, take effect with the next request."""
        bob = basic("bob", "bob")
        self.assertTrue(self.may("GET", "/r", bob))
        self.role("rr", V2Permissions())
        self.assertFalse(self.may("GET", "/r", bob))
        self.user("bob", "root")
        self.assertTrue(self.may("GET", "/r", bob))
        self.put("/2/users/bob", V2User("bob", _HASHES["eve"], ("root",)).encoded())
        self.assertFalse(self.may("GET", "/r", bob))
        self.user("bob", "root")
        self.store.delete("/2/users/bob")
        self.assertFalse(self.may("GET", "/r", bob))

    def test_a_broken_user(self) -> None:
        """A malformed record of a user or role is treated as if it did not exist."""
        self.put("/2/users/bob", "rubbish")
        self.assertFalse(self.may("GET", "/r", basic("bob", "bob")))
        self.user("bob", "rr", "root")
        self.put("/2/roles/rr", "rubbish")
        self.assertTrue(self.may("GET", "/r", basic("bob", "bob")))

    def test_a_file_where_the_users_should_be(self) -> None:
        """If the store has files in place of the directories for users and roles, all requests are refused."""
        self.store.delete("/2/users", recursive=True)
        self.store.delete("/2/roles", recursive=True)
        self.put("/2/users", "x")
        self.put("/2/roles", "x")
        self.assertFalse(self.may("GET", "/r", basic("bob", "bob")))
        self.assertFalse(self.may("GET", "/pub"))

    def test_passwords_are_looked_at_in_threads(self) -> None:
        """Passwords are checked in a thread, and the check can be cancelled. Correct ones are cached."""
        self.threads.held = []
        verdict, lost = (
            Deferred.fromCoroutine(self.gate.may_use_key(request("GET", basic("bob", "bob")), "/r", False))
            for _ in range(2)
        )
        self.assertNoResult(verdict)
        lost.cancel()
        self.failureResultOf(lost, CancelledError)
        self.threads.release()
        self.assertTrue(self.successResultOf(verdict))
        self.assertTrue(self.may("GET", "/r", basic("bob", "bob")))
        self.assertFalse(self.may("GET", "/x", basic("bob", "bob")))

    def test_a_change_during_the_check_of_a_password(self) -> None:
        """The roles and the password count as they are when the thread has finished."""
        for change in (
            lambda: self.user("bob"),
            lambda: self.store.delete("/2/users/bob"),
            lambda: self.put("/2/users/bob", V2User("bob", _HASHES["root"], ("root",)).encoded()),
        ):
            self.setUp()
            self.threads.held = []
            verdict = Deferred.fromCoroutine(self.gate.may_use_key(request("GET", basic("bob", "bob")), "/r", False))
            change()
            self.threads.release()
            self.assertIsNone(self.successResultOf(verdict))

    def test_names_that_nobody_has_take_their_time(self) -> None:
        """A hash is also computed for unknown users, so that the response time does not reveal them."""
        runs = self.threads.runs
        self.may("GET", "/r", basic("nobody", "x"))
        self.assertEqual(self.threads.runs, runs + 1)

    def test_certificates(self) -> None:
        """The common name of a certificate is the user only with ``--client-cert-auth``."""
        self.assertFalse(self.may("GET", "/r", cn="bob"))
        self.assertFalse(self.answer(self.gate.is_root(request("GET", "", "root"))))
        self.gate = self.made(by_certificate=True)
        self.assertTrue(self.may("GET", "/r", cn="bob"))
        self.assertFalse(self.may("PUT", "/r", cn="bob"))
        self.assertFalse(self.answer(self.gate.is_root(request("GET", "", "bob"))))
        self.assertTrue(self.answer(self.gate.is_root(request("GET", "", "root"))))
        self.assertTrue(self.answer(self.gate.may_administer(request("PUT", "", "eve"))))
        self.assertEqual(self.threads.runs, 0)

    def test_certificates_of_others(self) -> None:
        """Clients whose certificate does not name a user are guests."""
        self.gate = self.made(by_certificate=True)
        for name in ("client", "", "../roles/rr", "users", None):
            self.assertTrue(self.may("GET", "/pub", cn=name))
            self.assertFalse(self.may("GET", "/r", cn=name))
            self.assertFalse(self.answer(self.gate.is_root(request("GET", "", name))))
            self.assertFalse(self.answer(self.gate.may_administer(request("PUT", "", name))))

    def test_a_password_comes_before_a_certificate(self) -> None:
        """If a request has credentials, the certificate is ignored."""
        self.gate = self.made(by_certificate=True)
        self.assertFalse(self.may("GET", "/x", basic("bob", "bob"), cn="root"))
        self.assertFalse(self.may("GET", "/x", basic("bob", "wrong"), cn="root"))
        self.assertTrue(self.answer(self.gate.is_root(request("GET", basic("root", "root"), "bob"))))
