"""The audit log's file, with a thread that the test lets hang."""

import errno
import io
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.workers import SteppedWorker
from twistedkv.app.member import auditfile
from twistedkv.app.member.auditfile import RETRY_S, STOP_TIMEOUT_S, AuditLogService

LINE = b"x" * 1_000
WRITE = os.write


class SlowWorker(SteppedWorker):
    def stop(self) -> Deferred[None]:
        return self.run(lambda: None)


class AuditLogTests(SynchronousTestCase):
    def start(self, path: str = "") -> AuditLogService:
        self.path = Path(path or self.mktemp())
        self.worker = SlowWorker()
        self.clock = Clock()
        service = AuditLogService(str(self.path), self.worker, self.clock)
        service.startService()
        self.addCleanup(self.worker.drain)
        self.addCleanup(service.stopService)
        return service

    def test_file_that_hangs(self) -> None:
        """Lines wait up to the limit, and are written in order afterwards. The log reports the gap's start and end."""
        self.patch(auditfile, "MAX_UNWRITTEN_BYTES", 10_000)
        service = self.start()
        lines = [b"%d %b" % (number, LINE) for number in range(20)]
        with capturedLogs() as events:
            accepted = [line for line in lines if service.write(line)]
            self.assertEqual(accepted, lines[:9])
            self.worker.drain()
        self.assertEqual(self.path.read_bytes().splitlines(), accepted)
        self.assertEqual([event.get("count") for event in events], [None, 11])
        self.assertEqual(service.unwritten_bytes, 0)
        self.assertTrue(service.write(LINE))

    def limit_disk(self, size_bytes: int) -> None:
        """Let files grow to this size, as on a disk that is full then."""

        def write(descriptor: int, data: bytes) -> int:
            room_bytes = size_bytes - os.fstat(descriptor).st_size
            if room_bytes <= 0:
                raise OSError(errno.ENOSPC, "No space left on device")
            return WRITE(descriptor, data[:room_bytes])

        self.patch(os, "write", write)

    def retry(self) -> None:
        self.worker.drain()
        self.clock.advance(RETRY_S)
        self.worker.drain()

    def test_full_disk(self) -> None:
        """The error is logged once, and the lines wait up to the limit. They are written without a further one."""
        self.patch(auditfile, "MAX_UNWRITTEN_BYTES", 10_000)
        service, lines, accepted = self.start(), [b"%d %b" % (number, LINE) for number in range(20)], []
        self.limit_disk(2_500)
        with capturedLogs() as events:
            for line in lines:
                accepted += [line] * service.write(line)
                self.retry()
        self.assertEqual([event["log_level"] for event in events], 2 * [LogLevel.error])
        self.assertEqual((self.path.stat().st_size, accepted), (2_500, lines[:11]))  # A follower sees no truncation.
        self.limit_disk(1 << 20)
        self.retry()
        self.assertEqual(self.path.read_bytes().splitlines(), accepted)
        self.assertEqual([metric.samples[0].value for metric in service.collect()], [0, 9])

    def test_rotation_of_a_full_disk(self) -> None:
        """The line that did not fit is whole in the new file."""
        service = self.start()
        self.limit_disk(1_500)
        service.write(LINE)
        service.write(LINE)
        self.retry()
        old = self.path.rename(f"{self.path}.1")
        self.path.touch()
        self.retry()
        self.assertEqual([old.read_bytes(), self.path.read_bytes()], 2 * [LINE + b"\n"])

    def test_copytruncate_of_a_full_disk(self) -> None:
        """The line that did not fit begins again. A stop removes the one that is then incomplete."""
        service = self.start()
        self.limit_disk(1_500)
        for _ in range(3):
            service.write(LINE)
        self.retry()
        os.truncate(self.path, 0)
        self.retry()
        service.stopService()
        self.worker.drain()
        self.assertEqual(self.path.read_bytes(), LINE + b"\n")

    def test_standard_output_on_a_full_disk(self) -> None:
        path = Path(self.mktemp())
        with path.open("w") as stream:
            self.patch(sys, "stdout", stream)
            service = self.start("-")
            self.limit_disk(500)
            service.write(LINE)
            self.retry()
            self.limit_disk(1 << 20)
            self.retry()
        self.assertEqual(path.read_bytes(), LINE + b"\n")

    def test_stop_on_a_full_disk(self) -> None:
        service = self.start("/dev/full")
        for _ in range(3):
            service.write(LINE)
            self.worker.drain()
        with capturedLogs() as events:
            service.stopService()
            self.worker.drain()
        self.assertEqual(([event["count"] for event in events], self.clock.getDelayedCalls()), ([3], []))

    def test_line_that_a_crash_has_cut(self) -> None:
        path = Path(self.mktemp())
        path.write_bytes(b"first\nsec")
        self.start(str(path)).write(b"third")
        self.worker.drain()
        self.assertEqual(path.read_bytes(), b"first\nsec\nthird\n")

    def test_stop(self) -> None:
        """All accepted lines are written first."""
        service = self.start()
        for _ in range(3):
            service.write(LINE)
        stopping = service.stopService()
        self.assertNoResult(stopping)
        self.worker.drain()
        self.successResultOf(stopping)
        self.assertEqual(self.path.read_bytes().splitlines(), 3 * [LINE])

    def test_stop_while_the_file_hangs(self) -> None:
        """The member stops without the last lines."""
        service = self.start()
        service.write(LINE)
        stopping = service.stopService()
        self.clock.advance(STOP_TIMEOUT_S)
        self.successResultOf(stopping)

    def test_standard_output_that_is_no_file(self) -> None:
        """twistd and other programs replace it by an object."""
        stream = io.StringIO()
        self.patch(sys, "stdout", stream)
        self.start("-").write(b"line")
        self.worker.drain()
        self.assertEqual(stream.getvalue(), "line\n")

    def test_standard_output_that_does_not_block(self) -> None:
        """Another process may have made the pipe non-blocking. No line is lost when the pipe is full."""
        reading, writing = os.pipe()
        os.set_blocking(writing, False)
        line = LINE * 2_000
        with os.fdopen(reading, "rb") as reader, ThreadPoolExecutor() as threads:
            received = threads.submit(reader.read)
            with os.fdopen(writing, "w") as writer:
                self.patch(sys, "stdout", writer)
                self.start("-").write(line)
                self.worker.drain()
            self.assertEqual(len(received.result()), len(line) + 1)
