"""Reports the state of the service to systemd, and writes the log to systemd's journal.

Systemd gets the reports if its unit has ``Type=notify`` or ``WatchdogSec=``. The journal gets the log with
``--log-outputs=systemd/journal``, or through standard error or standard output.

Source: sd_notify(3), sd_watchdog_enabled(3), sd-daemon(3), systemd.exec(5) and systemd's "Native Journal Protocol".
"""

import os
import socket
import sys
from collections.abc import Callable, Mapping
from typing import Final, TextIO

from twisted.internet.interfaces import IReactorTime
from twisted.logger import ILogObserver, LogEvent, Logger
from zope.interface import implementer

from twistedkv.protocols.sdnotify import NOTIFY_SOCKET, notify
from twistedkv.scheduling.periodic import PeriodicCall

JOURNAL: Final = "/run/systemd/journal/socket"

_PRIORITIES: Final = {"debug": 7, "info": 6, "warn": 4, "error": 3, "critical": 2}  # syslog(3)

_log = Logger()


class ServiceManager:
    """Sends messages to systemd, or to another supervisor with the same protocol.

    Args:
        environment: the process's environment variables, which have the address for messages and the watchdog interval.
        reactor: sends the watchdog messages, so they stop if it hangs.
    """

    def __init__(self, environment: Mapping[str, str], reactor: IReactorTime) -> None:
        self._address = environment.get(NOTIFY_SOCKET)
        mine = environment.get("WATCHDOG_PID") in (None, str(os.getpid()))
        self._interval_s = int(environment.get("WATCHDOG_USEC", "0")) / 1e6 / 2 if mine else 0.0
        self._watchdog = PeriodicCall(reactor, self._interval_s, lambda: self._notify("WATCHDOG=1"))

    def ready(self, status: str) -> None:
        """Report that the service has started, and begin to send watchdog messages.

        Args:
            status: the text for ``systemctl status``. To change the text, call this method again.
        """
        self._notify(f"READY=1\nSTATUS={status}")
        if self._interval_s and self._address and not self._watchdog.running:
            self._watchdog.startService()
            self._watchdog.check_now()

    def stopping(self) -> None:
        """Report that the service is stopping, which may take longer than the watchdog interval."""
        self._notify("STOPPING=1")
        self._watchdog.stopService()

    def _notify(self, message: str) -> None:
        try:
            notify(self._address, message.encode())
        except OSError as error:
            _log.warn("cannot send {message} to systemd: {error}", message=message, error=error)


def is_journal(stream: TextIO) -> bool:
    """Whether systemd has connected this stream to its journal."""
    try:
        status = os.fstat(stream.fileno())
    # The program has replaced the stream by another object, or was started without it.
    except OSError, AttributeError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def with_priority(text: Callable[[LogEvent], str], event: LogEvent) -> str:
    """The text of an event for a stream to the journal, which takes the priority from the beginning of each line."""
    return "".join(f"<{_PRIORITIES[event['log_level'].name]}>{line}\n" for line in text(event).split("\n"))


@implementer(ILogObserver)
class JournalObserver:
    """Writes events to systemd's journal, with their level as the priority.

    Args:
        text: the message of an event.
        otherwise: gets the events that cannot be sent to the journal, as in etcd.
        address: the journal's socket.

    Raises:
        OSError: there is no journal.
    """

    def __init__(self, text: Callable[[LogEvent], str], otherwise: ILogObserver, address: str = JOURNAL) -> None:
        self._text = text
        self._otherwise = otherwise
        self._address = address
        self._identifier = os.path.basename(sys.argv[0])
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
                probe.connect(address)
        except OSError as error:
            raise OSError(error.errno, f"cannot connect to systemd's journal: {error.strerror}", address) from error
        # The socket is not connected, because the journal may be restarted.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setblocking(False)  # Otherwise a journal that hangs would block the member.

    def __call__(self, event: LogEvent) -> None:
        fields = {
            "PRIORITY": str(_PRIORITIES[event["log_level"].name]),
            "SYSLOG_IDENTIFIER": self._identifier,
            "PACKAGE": event.get("log_namespace") or "",
            "MESSAGE": self._text(event),
        }
        try:
            self._socket.sendto(b"".join(map(_field, fields, fields.values())), self._address)
        except OSError:
            self._otherwise(event)


def _field(name: str, value: str) -> bytes:
    """``NAME=value``; if the value has several lines, the name, its length as 8 bytes, little-endian, and the value."""
    data = value.encode(errors="replace")
    if b"\n" in data:
        return b"%s\n%s%s\n" % (name.encode(), len(data).to_bytes(8, "little"), data)
    return b"%s=%s\n" % (name.encode(), data)
