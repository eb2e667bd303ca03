"""Messages to systemd."""

import io
import json
import os
import socket
import sys

from twisted.internet.task import Clock
from twisted.logger import ILogObserver, LogLevel
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.process.logging import ProcessLog
from twistedkv.app.process.systemd import ServiceManager
from twistedkv.config.load import load_config


class ServiceManagerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(self.socket.close)
        self.socket.setblocking(False)
        self.socket.bind("notify")  # relative, because a path may have only 107 bytes
        self.addCleanup(os.unlink, "notify")

    def heard(self) -> list[str]:
        """The messages since the last call."""
        messages = []
        while True:
            try:
                messages.append(self.socket.recv(100).decode())
            except BlockingIOError:
                return messages

    def test_messages(self) -> None:
        """From the start to the stop, the watchdog is notified twice in each of its intervals."""
        environment = {"NOTIFY_SOCKET": "notify", "WATCHDOG_USEC": "4000000", "WATCHDOG_PID": str(os.getpid())}
        manager = ServiceManager(environment, self.clock)
        self.clock.advance(4)
        self.assertEqual(self.heard(), [])
        manager.ready("waiting")
        self.clock.pump([1] * 4)
        self.assertEqual(self.heard(), ["READY=1\nSTATUS=waiting", *["WATCHDOG=1"] * 3])
        manager.ready("serving")
        self.assertEqual(self.heard(), ["READY=1\nSTATUS=serving"])
        manager.stopping()
        self.clock.advance(4)
        self.assertEqual(self.heard(), ["STOPPING=1"])

    def test_not_asked(self) -> None:
        """Without a watchdog, or with one for another process, there are no such notifications."""
        for more in ({}, {"WATCHDOG_USEC": "4000000", "WATCHDOG_PID": "1"}):
            ServiceManager({"NOTIFY_SOCKET": "notify", **more}, self.clock).ready("serving")
            self.assertEqual((self.heard(), self.clock.getDelayedCalls()), (["READY=1\nSTATUS=serving"], []))
        ServiceManager({"WATCHDOG_USEC": "4000000"}, self.clock).ready("serving")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_nobody_listens(self) -> None:
        """If nobody reads the notifications, that is logged, and the member continues."""
        ServiceManager({"NOTIFY_SOCKET": "nobody"}, self.clock).ready("serving")


class JournalTests(SynchronousTestCase):
    """``--log-outputs=systemd/journal``, with a socket of our own in the journal's place."""

    def setUp(self) -> None:
        self.errors = io.StringIO()
        self.patch(sys, "stderr", self.errors)
        self.patch(sys, "argv", ["/usr/bin/twistedkv"])
        self.journal = self.listen()

    def listen(self) -> socket.socket:
        journal = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(journal.close)
        journal.setblocking(False)
        journal.bind("journal")
        self.addCleanup(lambda: os.path.exists("journal") and os.unlink("journal"))
        return journal

    def open(self, log_format: str = "console") -> ILogObserver:
        config = load_config({"log-outputs": "systemd/journal", "log-format": log_format}, {})
        return ProcessLog(config, *config.log_outputs, journal="journal").observer()

    def write(self, observer: ILogObserver, text: str) -> None:
        observer(
            {"log_level": LogLevel.warn, "log_format": "{text}", "text": text, "log_time": 0.0, "log_namespace": "a"}
        )

    def read(self) -> dict[str, bytes]:
        """The fields of the next entry."""
        data, descriptors, _, _ = socket.recv_fds(self.journal, 1 << 20, 1)
        if descriptors:
            with open(descriptors[0], "rb") as file:
                file.seek(0)
                data = file.read()
        fields = {}
        while data:
            line, _, data = data.partition(b"\n")
            name, equals, value = line.partition(b"=")
            if not equals:
                size = int.from_bytes(data[:8], "little")
                value, data = data[8 : 8 + size], data[9 + size :]
            fields[name.decode()] = value
        return fields

    def test_fields(self) -> None:
        """An entry has the level as its priority, and the text without a time."""
        self.write(self.open(), "one\ntwo=2")
        message = b"[a#warn] one\ntwo=2"
        self.assertEqual(
            self.read(), {"PRIORITY": b"4", "SYSLOG_IDENTIFIER": b"twistedkv", "PACKAGE": b"a", "MESSAGE": message}
        )
        self.write(self.open("json"), "three")
        self.assertEqual(json.loads(self.read()["MESSAGE"])["msg"], "three")

    def test_traceback(self) -> None:
        """An error arrives with its whole traceback, even one of 300 frames."""

        def fail(depth: int) -> None:
            if depth == 0:
                raise ValueError("the cause")
            fail(depth - 1)

        failure = Failure(self.assertRaises(ValueError, fail, 300))
        event = {"log_level": LogLevel.critical, "log_format": "oops", "log_time": 0.0, "log_namespace": "a"}
        self.open()({**event, "log_failure": failure})
        message = self.read()["MESSAGE"].decode()
        self.assertEqual(message, f"[a#critical] oops\n{failure.getTraceback()}".rstrip())
        self.assertGreater(message.count("in fail"), 300)
        self.assertEqual(self.errors.getvalue(), "")

    def test_large_entry(self) -> None:
        """An entry that does not fit into a datagram is written to standard error."""
        self.write(self.open(), "x" * 5_000_000)
        self.assertIn("x" * 5_000_000, self.errors.getvalue())

    def test_journal_is_restarted(self) -> None:
        """While there is no journal, the log goes to standard error, and afterwards to the new journal."""
        observer = self.open()
        self.journal.close()
        os.unlink("journal")
        self.write(observer, "nobody listens")
        self.assertIn("nobody listens", self.errors.getvalue())
        self.journal = self.listen()
        self.write(observer, "again")
        self.assertEqual(self.read()["MESSAGE"], b"[a#warn] again")

    def test_journal_hangs(self) -> None:
        """A journal that does not read does not block the member."""
        observer = self.open()
        while not self.errors.getvalue():
            self.write(observer, "x")
        self.assertEqual(self.read()["MESSAGE"], b"[a#warn] x")

    def test_stream_to_the_journal_has_priorities(self) -> None:
        """Each line begins with its priority, but only on the stream that systemd has named."""
        for is_named, expected in ((True, r"<4>\[a#warn\] one\n<4>two\n"), (False, r"1970-.* one\n\ttwo\n")):
            with open("stream", "w+") as stream:
                status = os.stat("stream" if is_named else ".")
                self.patch(os, "environ", {"JOURNAL_STREAM": f"{status.st_dev}:{status.st_ino}"})
                self.patch(sys, "stderr", stream)
                self.write(ProcessLog(load_config({}, {}), "stderr").observer(), "one\ntwo")
                stream.seek(0)
                self.assertRegex(stream.read(), rf"\A{expected}\Z")

    def test_no_journal(self) -> None:
        """Without a journal the start is refused, as in etcd."""
        os.unlink("journal")
        self.assertIn("cannot connect to systemd's journal", str(self.assertRaises(OSError, self.open)))
