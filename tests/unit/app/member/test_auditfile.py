"""The audit log's file, with a thread that the test lets hang."""

from __future__ import annotations

import io
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.workers import SteppedWorker
from twistedkv.app.member import auditfile
from twistedkv.app.member.auditfile import MAX_SEARCHES, STOP_TIMEOUT_S, AuditLogService
from twistedkv.errors import TooManyRequestsError

LINE = b"x" * 1_000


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

    def test_full_disk(self) -> None:
        """The error is logged once, and the lines do not stay in memory."""
        service = self.start("/dev/full")
        with capturedLogs() as events:
            for _ in range(3):
                service.write(LINE)
                self.worker.drain()
        self.assertEqual([event["log_level"] for event in events], [LogLevel.error])
        self.assertEqual(service.unwritten_bytes, 0)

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

    def test_search_sees_all_lines(self) -> None:
        """A search also finds lines that still wait for an earlier write."""
        service = self.start()
        service.write(LINE)
        service.write(b'{"time":"1970-01-01T00:00:10+00:00","user":"ann","method":"KV/Put","result":"OK","revision":7}')
        found = service.find_authors({7: 10}, 0.0)
        self.worker.drain()
        self.assertEqual(self.successResultOf(found), {7: "ann"})

    def test_too_many_searches(self) -> None:
        """A search counts until the thread has reached it, even if its caller has given up."""
        service = self.start()
        for _ in range(MAX_SEARCHES):
            abandoned = service.find_authors({7: 10}, 0.0)
            abandoned.cancel()
            self.failureResultOf(abandoned, CancelledError)
        self.failureResultOf(service.find_authors({7: 10}, 0.0), TooManyRequestsError)
        self.worker.drain()
        self.assertNoResult(service.find_authors({7: 10}, 0.0))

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
