"""Hashing and checking passwords of the v2 API."""

import os
from queue import Queue
from threading import get_native_id
from typing import Any

import bcrypt
from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import QUICK, Threads
from twistedkv.errors import RPCError, TooManyRequestsError
from twistedkv.server.auth.passwords import (
    MAX_AT_ONCE,
    MAX_QUEUED,
    MAX_WAITING_BYTES,
    PasswordHasher,
    low_priority_threads,
)

HANG_S = 30
# of "pw", made by etcd 3.5.1
_OF_ETCD = "$2a$10$eFe.UL344mg4pn59TxjzrucRpvPpqHGF8mgLZS0ry5XeOVRd2eeLK"


class ThreadTests(SynchronousTestCase):
    def priority_of_worker(self) -> int:
        """The niceness of a thread that checks passwords."""
        pool = low_priority_threads()
        pool.start()
        self.addCleanup(pool.stop)
        found = Queue[int]()
        pool.callInThread(lambda: found.put(os.getpriority(os.PRIO_PROCESS, get_native_id())))
        return found.get(timeout=HANG_S)

    def test_priority(self) -> None:
        """The threads have a lower priority than the main thread, whatever that is."""
        ours = os.getpriority(os.PRIO_PROCESS, os.getpid())
        self.assertEqual(self.priority_of_worker(), min(ours + 5, 19))
        self.patch(
            os, "getpriority", lambda which, who, get=os.getpriority: 10 if who == os.getpid() else get(which, who)
        )
        self.assertEqual(self.priority_of_worker(), 15)

    def test_priority_that_cannot_be_set(self) -> None:
        """Passwords are checked even if the system does not allow changing the priority."""

        def refuse(*arguments: int) -> None:
            raise PermissionError

        self.patch(os, "setpriority", refuse)
        self.assertEqual(self.priority_of_worker(), os.getpriority(os.PRIO_PROCESS, os.getpid()))


class PasswordsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.threads = Threads()
        self.passwords = PasswordHasher(self.threads, QUICK)

    def right(self, user: str, password: bytes, password_hash: str | None) -> bool:
        """The result, immediate or not."""
        answer = self.passwords.check(user, password, password_hash)
        return self.successResultOf(answer) if isinstance(answer, Deferred) else answer

    def hashed(self, password: bytes) -> str:
        """A new hash."""
        return self.successResultOf(self.passwords.hashed(password))

    def test_format_of_hashes(self) -> None:
        """Hashes have the format and cost of Go's, and different salts."""
        made = self.successResultOf(PasswordHasher(self.threads).hashed(b"pw"))
        self.assertRegex(made, r"^\$2a\$10\$[./A-Za-z0-9]{53}$")
        self.assertNotEqual(self.hashed(b"pw"), self.hashed(b"pw"))

    def test_a_hash_from_etcd(self) -> None:
        """A hash created by etcd is accepted."""
        self.assertTrue(self.right("root", b"pw", _OF_ETCD))
        self.assertFalse(self.right("root", b"pw2", _OF_ETCD))

    def test_right_and_wrong(self) -> None:
        """Only the exact password matches, whatever bytes it has."""
        for password in (b"pw", b"", b"a\0b", b"\xff\xfe", "\u00fc".encode()):
            made = self.hashed(password)
            self.assertTrue(self.right("u", password, made))
            self.assertFalse(self.right("u", password + b"x", made))
            self.assertTrue(self.right("u", password, made))

    def test_bytes_past_the_72nd(self) -> None:
        """Further bytes are ignored, as in etcd 3.5."""
        made = self.hashed(b"x" * 72)
        self.failureResultOf(self.passwords.hashed(b"x" * 73), RPCError)
        self.assertTrue(self.right("u", b"x" * 72, made))
        self.assertTrue(self.right("u", b"x" * 72 + b"other", made))
        self.assertFalse(self.right("u", b"x" * 71, made))

    def test_successful_checks_are_cached(self) -> None:
        """A second check of the same password needs no thread. Wrong passwords are checked each time."""
        made = self.hashed(b"pw")
        self.right("u", b"pw", made)
        runs = self.threads.runs
        self.assertIs(self.passwords.check("u", b"pw", made), True)
        self.assertEqual(self.threads.runs, runs)
        for count in (1, 2):
            self.assertFalse(self.right("u", b"wrong", made))
            self.assertEqual(self.threads.runs, runs + count)
        self.assertIs(self.passwords.check("u", b"pw", made), True)

    def test_a_new_hash_invalidates_the_cache(self) -> None:
        """After a change of the password, the old one is wrong immediately, and the new one is checked."""
        made = self.hashed(b"pw")
        self.right("u", b"pw", made)
        self.assertFalse(self.right("u", b"pw", self.hashed(b"other")))
        again = self.hashed(b"pw")
        runs = self.threads.runs
        self.assertTrue(self.right("u", b"pw", again))
        self.assertFalse(self.right("u", b"pw", None))
        self.assertEqual(self.threads.runs, runs + 2)

    def test_the_cache_is_per_user(self) -> None:
        """The cached result does not apply to another user with the same hash, or to parts joined differently."""
        made = self.hashed(b"pw")
        self.right("u", b"pw", made)
        self.assertIsInstance(self.passwords.check("v", b"pw", made), Deferred)
        self.assertIsInstance(self.passwords.check("u", made.encode()[-1:] + b"pw", made[:-1]), Deferred)

    def test_the_cache_is_limited(self) -> None:
        """Only the most recent users are cached."""
        made = self.hashed(b"pw")
        self.patch(bcrypt, "checkpw", lambda password, against: True)
        for number in range(1024):
            self.assertTrue(self.right(f"u{number}", b"pw", made))
        self.assertIs(self.passwords.check("u0", b"pw", made), True)
        self.right("one more", b"pw", made)
        self.assertIs(self.passwords.check("u0", b"pw", made), True)  # it was used since
        self.assertIsInstance(self.passwords.check("u1", b"pw", made), Deferred)

    def test_passwords_are_not_stored(self) -> None:
        """No attribute contains the password."""
        made = self.hashed(b"very secret")
        self.right("u", b"very secret", made)
        self.assertNotIn("very secret", repr(vars(self.passwords)))

    def test_unknown_users_take_as_long(self) -> None:
        """For unknown users and invalid hashes, a hash of the same cost is computed."""
        checked: list[bytes] = []
        really = bcrypt.checkpw

        def checkpw(password: bytes, against: bytes) -> bool:
            checked.append(against)
            return really(password, against)

        self.patch(bcrypt, "checkpw", checkpw)
        for password_hash in (None, "", "rubbish", "$2a$04$short", "$9z$04$" + "." * 53, "\udcff"):
            checked.clear()
            self.assertFalse(self.right("u", b"pw", password_hash))
            self.assertRegex(checked[-1].decode(), r"^\$2a\$04\$[.]{53}$")

    def test_the_hash_for_unknown_users_never_matches(self) -> None:
        """The placeholder hash for unknown users does not match, even if it is stored as a user's hash."""
        self.patch(bcrypt, "checkpw", lambda password, against: True)
        self.assertFalse(self.right("u", b"pw", None))
        self.assertFalse(self.right("u", b"pw", "$2a$04$" + "." * 53))

    def test_concurrent_equal_checks(self) -> None:
        """If many connections check the same password at once, it is checked once."""
        made = self.hashed(b"pw")
        self.threads.held = []
        runs = self.threads.runs
        answers = [self.passwords.check("u", b"pw", made) for _ in range(5)]
        self.assertEqual(self.threads.runs, runs + 1)
        self.threads.release()
        for answer in answers:
            assert isinstance(answer, Deferred)
            self.assertTrue(self.successResultOf(answer))

    def test_concurrent_checks_are_limited(self) -> None:
        """Many different checks are queued, so that a flood does not use all processors."""
        self.threads.held = []
        answers = [self.passwords.check("u", b"%d" % number, None) for number in range(6)]
        self.assertEqual(len(self.threads.held), 2)
        self.threads.release()
        for answer in answers:
            assert isinstance(answer, Deferred)
            self.assertFalse(self.successResultOf(answer))

    def test_cancelled(self) -> None:
        """Cancelling one of several equal checks does not affect the others."""
        made = self.hashed(b"pw")
        self.threads.held = []
        first, second = (self.passwords.check("u", b"pw", made) for _ in range(2))
        assert isinstance(first, Deferred)
        assert isinstance(second, Deferred)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        self.threads.release()
        self.assertTrue(self.successResultOf(second))

    def test_a_failing_thread(self) -> None:
        """If the check fails, the result is False and the error is logged. The next check starts again."""
        broken = True

        def in_thread(function: Any) -> Deferred[Any]:
            return fail(OSError("no thread")) if broken else self.threads(function)

        self.passwords = PasswordHasher(in_thread, QUICK)
        made = bcrypt.hashpw(b"pw", bcrypt.gensalt(QUICK)).decode()
        self.assertFalse(self.right("u", b"pw", made))
        self.assertEqual(len(self.flushLoggedErrors(OSError)), 1)
        broken = False
        self.assertTrue(self.right("u", b"pw", made))


class LimitTests(SynchronousTestCase):
    """The threads are busy until the test releases them."""

    def setUp(self) -> None:
        self.threads = Threads()
        self.passwords = PasswordHasher(self.threads, QUICK)
        self.hash = self.successResultOf(self.passwords.hashed(b"pw"))
        self.threads.held = []

    def check(self, password: bytes) -> Deferred[bool]:
        answer = self.passwords.check("ann", password, self.hash)
        assert isinstance(answer, Deferred)
        return answer

    def test_full_queue(self) -> None:
        """Further passwords are refused at once, but a caller may join a check that is queued."""
        for number in range(MAX_AT_ONCE + MAX_QUEUED):
            self.assertNoResult(self.check(b"%d" % number))
        self.failureResultOf(self.check(b"pw"), TooManyRequestsError)
        self.failureResultOf(self.passwords.hashed(b"pw"), TooManyRequestsError)
        self.assertNoResult(self.check(b"7"))

    def test_long_passwords(self) -> None:
        """Callers count with their size, until they have their answer."""
        password = bytes(MAX_WAITING_BYTES // 32)
        for _ in range(7):
            self.assertNoResult(self.check(password))
        self.failureResultOf(self.check(password), TooManyRequestsError)
        self.threads.release()
        self.assertEqual(self.passwords.waiting_bytes, 0)

    def test_passwords_of_callers_that_gave_up_are_not_checked(self) -> None:
        """The passwords of callers that gave up are not checked, so the next caller does not wait for them."""
        checked: list[bytes] = []
        real = bcrypt.checkpw
        self.patch(bcrypt, "checkpw", lambda password, hashed: checked.append(password) or real(password, hashed))
        for number in range(MAX_QUEUED):
            abandoned = self.check(b"%d" % number)
            abandoned.cancel()
            self.failureResultOf(abandoned, CancelledError)
        self.assertEqual(self.passwords.waiting_bytes, 0)
        answer = self.check(b"pw")
        self.threads.release()
        self.assertTrue(self.successResultOf(answer))
        self.assertEqual(checked[MAX_AT_ONCE:], [b"pw"])
