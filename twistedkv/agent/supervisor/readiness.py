"""Tells a supervisor that this process is ready, and learns when a program is. Source: sd_notify(3)."""

import os
import secrets
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReadDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.protocols.sdnotify import NOTIFY_SOCKET, notify
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.reactor import Reactor

_READY: Final = b"READY=1"
# STOPPING and MAINPID are not passed on: the supervisor would apply them to this process, which outlives each of its
# programs.
_PASSED_ON: Final = (_READY, b"STATUS=", b"RELOADING=", b"MONOTONIC_USEC=", b"WATCHDOG=", b"EXTEND_TIMEOUT_USEC=")
_MAX_MESSAGE_BYTES: Final = 4096  # systemd has the same limit.
_CREDENTIALS: Final = struct.Struct("iII")  # The process, user and group IDs of struct ucred; see unix(7).


def notify_ready() -> None:
    """Tell systemd, or a ``tkv run`` that has started this process, that it works now. May be called repeatedly."""
    _notify(_READY)


@contextmanager
def withholding_readiness(reactor: Reactor) -> Iterator[dict[str, str]]:
    """Yield the variables for a program whose start must not count as ours. Its other notifications are passed on."""
    with closing(ReadinessListener(reactor, withholds_start=True)) as listener:
        if os.environ.get(NOTIFY_SOCKET):
            listener.listen()
        yield listener.environment


@implementer(IReadDescriptor)
class ReadinessListener:
    """Receives the notifications of one program until it is closed, and passes them on to our own supervisor.

    The socket is abstract, so it needs no writable directory, and a program can still reach it as another user.

    Args:
        withholds_start: the first READY=1 is not passed on. Later ones are, because they end a reload.

    Attributes:
        environment: the variables that the program needs. Empty on systems without abstract sockets.
        is_ready: the program has sent READY=1.
    """

    def __init__(self, reactor: Reactor, *, withholds_start: bool = False) -> None:
        self.environment: dict[str, str] = {}
        self.is_ready = False
        self._reactor = reactor
        self._withholds_start = withholds_start
        self._waiting = DeferredGroup[None]()
        self._socket: socket.socket | None = None

    def listen(self) -> None:
        """Open the socket."""
        if sys.platform != "linux" or not hasattr(socket, "SO_PASSCRED"):
            return
        name = f"tkv-run-{secrets.token_hex(8)}"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self._socket.bind(f"\0{name}")
        self._reactor.addReader(self)
        self.environment = {NOTIFY_SOCKET: f"@{name}"}

    def when_ready(self) -> Deferred[None]:
        """Fires when the program has sent READY=1. May be cancelled."""
        return succeed(None) if self.is_ready else self._waiting.add()

    def close(self) -> None:
        """Close the socket, so that what is left of this program cannot speak for the next one."""
        if self._socket is not None:
            self._reactor.removeReader(self)
            self._socket.close()
            self._socket = None

    def fileno(self) -> int:
        return -1 if self._socket is None else self._socket.fileno()

    def logPrefix(self) -> str:
        return "readiness"

    def connectionLost(self, reason: Failure) -> None:
        self.close()

    def doRead(self) -> None:
        if sys.platform != "linux":  # This tells mypy that SCM_CREDENTIALS exists below.
            return
        assert self._socket is not None
        try:
            # There is no room for file descriptors, so the kernel closes them. `systemd-notify` waits for that.
            message, attached, _, _ = self._socket.recvmsg(_MAX_MESSAGE_BYTES, socket.CMSG_SPACE(_CREDENTIALS.size))
        except BlockingIOError:
            return
        senders = [_CREDENTIALS.unpack(data) for _, kind, data in attached if kind == socket.SCM_CREDENTIALS]
        # Every user of the machine can send to an abstract socket.
        if any(user in (0, os.getuid()) or _is_descendant(process) for process, user, _ in senders):
            self._received(message.splitlines())

    def _received(self, lines: list[bytes]) -> None:
        passed_on = [line for line in lines if line.startswith(_PASSED_ON)]
        if self._withholds_start and not self.is_ready:
            passed_on = [line for line in passed_on if line != _READY]
        if passed_on:
            _notify(b"\n".join(passed_on))
        if _READY in lines:
            self.is_ready = True
            self._waiting.fire(None)


def _notify(message: bytes) -> None:
    with suppress(OSError):  # A supervisor that has gone, or does not read, must not end this process.
        notify(os.environ.get(NOTIFY_SOCKET), message)


def _is_descendant(pid: int) -> bool:
    with suppress(OSError):  # The process may have ended.
        while pid:
            _state, parent, *_ = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()  # proc_pid_stat(5)
            pid = int(parent)
            if pid == os.getpid():
                return True
    return False
