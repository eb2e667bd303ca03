"""Hashes and checks the passwords of both APIs with bcrypt, in threads, so that the reactor is not blocked.

By design, bcrypt takes about 50 ms of CPU time, and v2 clients send their password with every request. So successful
checks are cached: for each user, a keyed digest of the name, the password and its bcrypt hash. Consequences for
security:

- Passwords are not stored, and the key of the digests exists only in this process's memory.
- A cached digest is valid for one bcrypt hash only, so it becomes useless when the password is changed or the user is
  deleted.
- An attacker who can read this process's memory can try passwords faster against a digest than against the bcrypt hash.
- Wrong passwords are not cached, so each attempt takes the full time.

Checks for unknown users take as long as for existing ones, so that response times do not reveal user names.

bcrypt uses only the first 72 bytes of a password. Since 3.5.5, etcd refuses longer new passwords, but existing ones
still work.

Source: Go ``golang.org/x/crypto/bcrypt`` for the format of the hashes, which is the same as etcd's.
"""

import hmac
import os
import sys
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from threading import Thread, get_native_id
from typing import Any, Final

import bcrypt
from twisted.internet.defer import Deferred, DeferredSemaphore, fail, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool

from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.errors import Code, RPCError, TooManyRequestsError
from twistedkv.protocols.limitlog import caused_by
from twistedkv.scheduling.deferreds import DeferredGroup

COST: Final = 10  # Go's bcrypt.DefaultCost: 2**10 rounds

MAX_AT_ONCE: Final = 2  # The number of hashing threads. It limits the CPU time that a flood of wrong passwords can use.
# At most this many different passwords wait for a thread. At the default cost, the last one waits 25 s.
MAX_QUEUED: Final = 1024
# The memory limit for all waiting callers. Many callers may wait for the same check.
MAX_WAITING_BYTES: Final = 64 << 20

_CALLER_BYTES: Final = 4096  # The approximate memory of a waiting call, without its name and password.
_COPIES: Final = 4  # A waiting call holds this many copies of the name and password: as received, and in decoded forms.
_MAX_BYTES: Final = 72
_MAX_REMEMBERED: Final = 1024  # The maximum number of users with a cached digest.
_KEY_BYTES: Final = 32
# This is added to the reactor's niceness. More would make logins wait for seconds on a busy machine.
_NICENESS: Final = 5

_log = Logger()


class _LowPriorityThread(Thread):
    """A thread with a lower priority than the reactor's. On Linux, a thread has a priority of its own."""

    def run(self) -> None:
        if sys.platform == "linux":
            with suppress(OSError):  # A system call filter may forbid this. The thread works at any priority.
                # On Linux, the process ID selects the main thread. The kernel limits the niceness to 19.
                reactor_niceness = os.getpriority(os.PRIO_PROCESS, os.getpid())
                os.setpriority(os.PRIO_PROCESS, get_native_id(), reactor_niceness + _NICENESS)
        super().run()


def low_priority_threads() -> ThreadPool:
    """Threads for :class:`PasswordHasher`, which delay the reactor's thread as little as possible. Not started yet."""
    pool = ThreadPool(0, MAX_AT_ONCE, "passwords")
    pool.threadFactory = _LowPriorityThread
    return pool


class PasswordHasher:
    """Hashes passwords and checks them with bcrypt.

    Args:
        in_thread: calls a blocking function in a thread, and fires with its result.
        cost: bcrypt cost of new hashes: the binary logarithm of the number of rounds.
    """

    def __init__(
        self,
        in_thread: Callable[[Callable[[], Any]], Deferred[Any]],
        cost: int = COST,
        memory: MemoryAccount | None = None,
    ) -> None:
        self._memory = memory or MemoryAccount()
        self._memory.add(Part.REQUESTS, lambda: self.waiting_bytes)
        self._in_thread = in_thread
        self._cost = cost
        self.waiting_bytes = 0  # The memory of the callers that wait for a check.
        self._threads = DeferredSemaphore(MAX_AT_ONCE)
        self._key = os.urandom(_KEY_BYTES)
        self._cached: OrderedDict[str, bytes] = OrderedDict()  # The cached digests by user, least recently used first.
        self._callers: dict[bytes, DeferredGroup[bool]] = {}  # Callers waiting for a running check, by digest.
        # The hash that is checked for unknown users. No known password matches it.
        self._dummy = f"$2a${cost:02d}${'.' * 53}"

    def hashed(self, password: bytes) -> Deferred[str]:
        """Hash a new password. Fails with a KVError if it is too long, or if too many passwords wait."""
        if len(password) > _MAX_BYTES:
            return fail(RPCError(Code.INVALID_ARGUMENT, f"the password has more than {_MAX_BYTES} bytes"))
        if self._is_queue_full:
            return fail(caused_by("password_checks", TooManyRequestsError()))
        hashing: Deferred[str] = self._threads.run(self._in_thread, partial(_hash, password, self._cost))
        return hashing

    def check(self, user: str, password: bytes, password_hash: str | None) -> bool | Deferred[bool]:
        """Check a password. Returns True at once if the result is cached, otherwise a Deferred.

        The Deferred can be cancelled. It fails at once with TooManyRequestsError if too many checks wait. Unexpected
        errors are logged, and the result is False.

        Args:
            password_hash: the user's bcrypt hash; None if the user does not exist.
        """
        against = self._dummy if password_hash is None else password_hash
        digest = self._digest(user, password, against)
        if self._is_cached(user, digest):
            return True
        is_running = digest in self._callers  # Another connection has started the same check.
        caller_bytes = _CALLER_BYTES + _COPIES * (len(user) + len(password))
        limit_bytes = self._memory.allowance(MAX_WAITING_BYTES, self.waiting_bytes)
        if self.waiting_bytes + caller_bytes > limit_bytes or (self._is_queue_full and not is_running):
            return fail(caused_by("password_checks", TooManyRequestsError()))
        self.waiting_bytes += caller_bytes
        answer = self._callers.setdefault(digest, DeferredGroup()).add()
        answer.addBoth(self._stop_waiting, caller_bytes)
        if not is_running:
            self._enqueue(user, digest, password[:_MAX_BYTES], against)
        return answer

    def remembers(self, user: str, password: bytes, password_hash: str) -> bool:
        """Whether :meth:`check` would return True at once. This starts no check."""
        return self._is_cached(user, self._digest(user, password, password_hash))

    def _is_cached(self, user: str, digest: bytes) -> bool:
        remembered = self._cached.get(user)
        if remembered is None or not hmac.compare_digest(remembered, digest):
            return False
        self._cached.move_to_end(user)
        return True

    @property
    def _is_queue_full(self) -> bool:
        return len(self._threads.waiting) >= MAX_QUEUED

    def _stop_waiting[T](self, result: T, caller_bytes: int) -> T:
        self.waiting_bytes -= caller_bytes
        return result

    def _enqueue(self, user: str, digest: bytes, password: bytes, password_hash: str) -> None:
        checking = self._threads.run(self._check_if_wanted, user, digest, password, password_hash)
        checking.addErrback(lambda failure: _log.failure("cannot report the result of a password check", failure))

    def _check_if_wanted(self, user: str, digest: bytes, password: bytes, password_hash: str) -> Deferred[None]:
        """Skip a check whose callers have all given up. Otherwise a flood would delay logins long after its end."""
        if not self._callers[digest]:
            del self._callers[digest]
            # With an immediate result, the semaphore would start each further check by a deeper recursion.
            return self._in_thread(lambda: None)
        matching = maybeDeferred(self._in_thread, partial(_matches, password, password_hash, self._dummy))
        return matching.addErrback(_no_answer).addCallback(self._checked, user, digest)

    def _checked(self, is_correct: bool, user: str, digest: bytes) -> None:
        if is_correct:
            self._cached[user] = digest
            self._cached.move_to_end(user)
            if len(self._cached) > _MAX_REMEMBERED:
                self._cached.popitem(last=False)
        self._callers.pop(digest).fire(is_correct)

    def _digest(self, user: str, password: bytes, password_hash: str) -> bytes:
        digest = blake2b(key=self._key)
        for part in (user.encode("utf-8", "surrogateescape"), password_hash.encode("utf-8", "surrogateescape")):
            digest.update(b"%d:%b" % (len(part), part))
        digest.update(password)
        return digest.digest()


def _hash(password: bytes, cost: int) -> str:
    return bcrypt.hashpw(password, bcrypt.gensalt(cost, b"2a")).decode()


def _matches(password: bytes, password_hash: str, dummy: str) -> bool:
    """Whether the password matches the hash. Takes the same time if the hash is malformed."""
    try:
        return bcrypt.checkpw(password, password_hash.encode("utf-8", "surrogateescape")) and password_hash != dummy
    except ValueError:
        bcrypt.checkpw(password, dummy.encode())
        return False


def _no_answer(failure: Failure) -> bool:
    _log.failure("cannot check a password", failure)
    return False
