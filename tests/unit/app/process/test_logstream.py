"""The log on a real pipe, whose reader is the test."""

import os
import sys
import tty
from queue import Queue
from threading import RLock, Thread

from twisted.logger import LogEvent, LogLevel, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.process import logstream
from twistedkv.app.process.logging import ProcessLog
from twistedkv.app.process.logstream import LogStream
from twistedkv.config.load import load_config

HANG_S = 30
LINES = [f"{number:0999}\n" for number in range(300)]  # These lines are more than a pipe can hold.


class LogStreamTests(SynchronousTestCase):
    def setUp(self) -> None:
        reading, writing = os.pipe()
        self.writer = os.fdopen(writing, "w")
        self.addCleanup(self.writer.close)
        self.reader = os.fdopen(reading)
        self.addCleanup(self.reader.close)
        self.stream = LogStream(writing, RLock())

    def test_written_at_once(self) -> None:
        """A line that fits the pipe does not wait for a thread."""
        self.stream.write("\N{EURO SIGN}" * 5_000 + "\n")
        self.assertEqual(self.stream.backlog_bytes, 0)
        self.assertEqual(len(self.reader.readline()), 5_001)

    def test_reader_that_hangs(self) -> None:
        """Lines wait up to the limit, and arrive whole and in order. The number of the others is logged afterwards."""
        self.patch(logstream, "MAX_BACKLOG_BYTES", 100_000)
        events = Queue[LogEvent]()
        globalLogPublisher.addObserver(events.put)
        self.addCleanup(globalLogPublisher.removeObserver, events.put)
        for line in LINES:
            self.stream.write(line)
        self.assertApproximates(self.stream.backlog_bytes, 99_000, 1_000)
        received = [self.reader.readline() for _ in range(120)]  # the rest fits the pipe
        dropped = events.get(timeout=HANG_S)["count"]
        self.writer.close()
        self.assertEqual(received + self.reader.readlines(), LINES[:-dropped])

    def test_reader_that_is_gone(self) -> None:
        """The backlog is dropped, and so are later lines."""
        for line in LINES:
            self.stream.write(line)
        self.reader.close()
        self.patch(logstream, "DRAIN_TIMEOUT_S", HANG_S)
        self.stream.drain()
        self.stream.write("later\n")
        self.assertEqual(self.stream.backlog_bytes, 0)

    def test_terminal_that_hangs(self) -> None:
        """A terminal is reported as writable although it has no room for a whole line. No write waits for it."""
        reading, terminal = os.openpty()
        self.addCleanup(os.close, terminal)
        reader = os.fdopen(reading)
        self.addCleanup(reader.close)
        tty.setraw(terminal)
        stream = LogStream(terminal, RLock())
        writing = Thread(target=lambda: [stream.write(line) for line in LINES], daemon=True)
        writing.start()
        writing.join(HANG_S)
        self.assertFalse(writing.is_alive())
        self.assertTrue(os.get_blocking(terminal))
        self.assertEqual([reader.readline() for _ in LINES], LINES)
        stream.drain()

    def test_no_thread_can_be_started(self) -> None:
        """If the process is at its limit of threads, the backlog waits for a later line to start one."""

        def refuse(thread: Thread) -> None:
            raise RuntimeError("can't start new thread")

        patch = self.patch(Thread, "start", refuse)
        for line in LINES[:-1]:
            self.stream.write(line)
        self.stream.drain()
        patch.restore()
        received = [self.reader.readline() for _ in range(10)]
        self.stream.write(LINES[-1])
        self.assertEqual(received + [self.reader.readline() for _ in LINES[10:]], LINES)

    def test_one_lock(self) -> None:
        """A finalizer may log while the thread of the backlog has its lock. With a second lock, that could deadlock."""
        self.patch(sys, "stderr", self.writer)
        log = ProcessLog(load_config({}, {}), "stderr")
        log.observer()
        self.assertEqual([stream._lock for stream in log._streams], [log._writing])

    def test_log_of_the_process(self) -> None:
        """Logging to standard error returns although nobody reads it."""
        self.patch(sys, "stderr", self.writer)
        log = ProcessLog(load_config({}, {}), "stderr")
        observer = log.observer()
        for line in LINES:
            observer({"log_level": LogLevel.info, "log_format": line.strip(), "log_time": 0.0, "log_namespace": "test"})
        self.assertEqual([self.reader.readline()[-1000:] for _ in LINES], LINES)
        log.unwatch()
