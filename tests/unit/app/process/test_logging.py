"""The log of a member: level, outputs and rotation."""

import io
import json
import os
import signal
import sys
from collections.abc import Callable
from importlib import import_module
from itertools import product
from pathlib import Path
from threading import Thread
from typing import Any

from twisted.application.service import Application, IService
from twisted.internet.interfaces import IReactorFromThreads
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import ILogObserver, LogLevel, capturedLogs, formatEvent
from twisted.plugin import getPlugins
from twisted.python.components import Componentized
from twisted.python.failure import Failure
from twisted.python.filepath import FilePath
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import Interface, implementer

from tests.support.members.workers import InlineWorker
from twistedkv.app.member.auditfile import AuditLogService
from twistedkv.app.process.logging import ProcessLog, log_of_command, log_of_twist, log_of_twistd
from twistedkv.app.process.service import MemberProcess
from twistedkv.app.process.startup import StartupReporter
from twistedkv.app.service import MemberService
from twistedkv.config.load import load_config


@implementer(IReactorFromThreads)
class _SignalReactor(MemoryReactorClock):
    """Runs functions from signal handlers in the next turn."""

    def callFromThread(self, callable: Callable[..., object], *args: object, **kwargs: object) -> None:
        self.callLater(0, callable, *args, **kwargs)


class ExternalRotationTests(SynchronousTestCase):
    """Once another program has rotated either log, no signal renames a file."""

    def start(self, *, is_standby=False):
        self.directory = Path(self.mktemp())
        self.directory.mkdir()
        self.paths = [self.directory / "audit", self.directory / "server"]
        for path in self.paths:
            path.touch()
            os.utime(path, (0, 0))
        self.audit_log = (
            None if is_standby else AuditLogService(str(self.paths[0]), InlineWorker(), MemoryReactorClock())
        )
        if self.audit_log is not None:
            self.audit_log.startService()
            self.addCleanup(self.audit_log.stopService)
        self.log = ProcessLog(load_config({"audit-log": str(self.paths[0])}, {}), str(self.paths[1]))
        self.observer = self.log.observer()
        self.addCleanup(self.log._files[0].close)
        self.log.note_audit_log()

    def write(self):
        self.observer({"log_level": LogLevel.info, "log_format": "line", "log_time": 0.0, "log_namespace": "test"})
        if self.audit_log is not None:
            self.audit_log.write(b"line")

    def create(self, path):
        path.rename(self.directory / "old")
        path.touch()

    def copytruncate(self, path):
        (self.directory / "old").write_bytes(path.read_bytes())
        os.truncate(path, 0)

    def names(self):
        return sorted(path.name for path in self.directory.iterdir())

    def test_signals_only_reopen(self):
        """Either log may be empty before the rotation, and may get a line before the signal."""
        cases = product((self.create, self.copytruncate), (0, 1), *3 * [(False, True)])
        for rotate, which, is_standby, writes_before, writes_after in cases:
            self.start(is_standby=is_standby)
            if writes_before:
                self.write()
            rotate(self.paths[which])
            if writes_after:
                self.write()
            for _ in range(3):
                self.log.rotate(self.audit_log)
                self.write()
            case = (rotate.__name__, which, is_standby, writes_before, writes_after)
            self.assertEqual(self.names(), ["audit", "old", "server"], case)
            if not is_standby:
                self.assertEqual(
                    sum(path.read_text().count("line") for path in self.directory.iterdir()),
                    2 * (3 + writes_before + writes_after),
                    case,
                )

    def test_own_rotations_do_not_count(self):
        self.start()
        for _ in range(2):
            self.write()
            self.log.rotate(self.audit_log)
        self.write()
        self.copytruncate(self.paths[0])
        self.write()
        self.log.rotate(self.audit_log)
        self.assertEqual(self.names(), ["audit", "audit.1", "audit.2", "old", "server", "server.1", "server.2"])

    def test_audit_log_gets_its_first_inode_again(self):
        self.start()
        self.create(self.paths[0])
        self.write()
        (self.directory / "old").rename(self.paths[0])
        self.write()
        self.log.rotate(self.audit_log)
        self.assertEqual(self.names(), ["audit", "server"])

    def test_signal_reopens_a_quiet_audit_log(self):
        self.start()
        self.paths[0].rename(self.directory / "old")
        self.log.rotate(self.audit_log)
        self.assertEqual(self.names(), ["audit", "old", "server"])


class LogTests(SynchronousTestCase):
    def setUp(self) -> None:
        directory = Path(self.mktemp())
        directory.mkdir()
        self.path = directory / "member.log"
        self.reactor = _SignalReactor()

    def open(self, level: str = "info") -> tuple[ProcessLog, Any]:
        log = ProcessLog(load_config({"log-level": level}, {}), str(self.path))
        observer = log.observer()
        return log, lambda text, level=LogLevel.info: observer(
            {"log_level": level, "log_format": text, "log_time": 0.0, "log_namespace": "test"}
        )

    def test_thread_logs_during_a_rotation(self) -> None:
        """A line of another thread is not lost if it comes while the file is being opened again."""
        log, write = self.open()
        (file,) = log._files
        writer, open_file = Thread(target=write, args=("from a thread",)), file._open

        def open_later() -> int:
            writer.start()
            writer.join(0.05)  # times out, because the thread has to wait
            return open_file()

        self.patch(file, "_open", open_later)
        self.path.rename(self.path.with_suffix(".old"))
        log.rotate()
        writer.join()
        self.assertIn("from a thread", self.path.read_text())

    def test_level(self) -> None:
        """Messages below the level are not written."""
        _, write = self.open("warn")
        write("quiet")
        write("loud", LogLevel.error)
        self.assertNotIn("quiet", self.path.read_text())
        self.assertIn("loud", self.path.read_text())

    def test_plugins_that_another_user_installed(self) -> None:
        """Twisted's message that it cannot save its list of plugins is not written."""
        package = self.path.with_name("others_plugins")
        package.mkdir()
        for name in ("__init__.py", "plugin.py"):
            (package / name).touch()
        self.patch(sys, "path", [str(package.parent.resolve()), *sys.path])
        self.patch(FilePath, "setContent", lambda path, content: os.close(os.open(package, os.O_WRONLY)))
        observer = self.open()[0].observer()
        with capturedLogs() as events:
            list(getPlugins(Interface, import_module(package.name)))
        (event,) = events
        self.assertIn("Unable to write to plugin cache", formatEvent(event))
        observer(event)
        self.assertEqual(self.path.read_text(), "")

    def test_hangup_rotates(self) -> None:
        """SIGHUP renames the log and starts a new one; an earlier handler is still called."""
        heard = []
        before = signal.signal(signal.SIGHUP, lambda number, frame: heard.append(number))
        self.addCleanup(signal.signal, signal.SIGHUP, before)
        log, write = self.open()
        log.watch(self.reactor, lambda: None)
        write("first")
        os.kill(os.getpid(), signal.SIGHUP)
        self.reactor.advance(0)
        write("second")
        self.assertIn("first", self.path.with_name("member.log.1").read_text())
        self.assertEqual(heard, [signal.SIGHUP])
        self.assertIn("second", self.path.read_text())
        log.unwatch()
        os.kill(os.getpid(), signal.SIGHUP)
        self.reactor.advance(0)
        self.assertFalse(self.path.with_name("member.log.2").exists())
        self.assertEqual(len(heard), 2)

    def test_usr1_rotates(self) -> None:
        """SIGUSR1, which twistd's users send to rotate a log, works like SIGHUP."""
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, signal.SIG_IGN))
        log, write = self.open()
        log.watch(self.reactor, lambda: None)
        write("first")
        os.kill(os.getpid(), signal.SIGUSR1)
        self.reactor.advance(0)
        log.unwatch()
        self.assertIn("first", self.path.with_name("member.log.1").read_text())
        self.assertEqual(signal.getsignal(signal.SIGUSR1), signal.SIG_IGN)

    def test_audit_log_is_rotated_too(self) -> None:
        """The member goes on in a new file, which only its user can read."""
        path = self.path.with_name("audit")
        audit_log = AuditLogService(str(path), InlineWorker(), self.reactor)
        audit_log.startService()
        self.addCleanup(audit_log.stopService)
        audit_log.write(b"first")
        log = ProcessLog(load_config({"audit-log": str(path)}, {}), str(self.path))
        log.observer()
        log.rotate()
        audit_log.write(b"second")
        self.assertEqual(path.with_name("audit.1").read_text(), "first\n")
        self.assertEqual(path.read_text(), "second\n")
        self.assertEqual(path.stat().st_mode & 0o777, 0o600)

    def audit_log(self) -> tuple[Path, ProcessLog]:
        path = self.path.with_name("audit")
        path.write_text("first")
        os.utime(path, (0, 0))
        log = ProcessLog(load_config({"audit-log": str(path)}, {}))
        log.note_audit_log()
        return path, log

    def test_audit_log_is_rotated_on_a_quiet_day(self) -> None:
        path, log = self.audit_log()
        log.rotate()
        log.rotate()
        self.assertEqual([Path(f"{path}{end}").read_text() for end in ("", ".1", ".2")], ["", "", "first"])

    def test_replaced_audit_log_is_not_rotated(self) -> None:
        """It does not matter whether the new file already has lines."""
        for content in ("", "second"):
            path, log = self.audit_log()
            path.with_name("new").write_text(content)
            path.with_name("new").rename(path)
            log.rotate()
            self.assertEqual((path.read_text(), path.with_name("audit.1").exists()), (content, False))

    def test_audit_log_is_not_rotated_twice(self) -> None:
        """A signal after logrotate's `create` or `copytruncate` renames nothing."""
        for creates in (True, False):
            path, log = self.audit_log()
            old = path.with_name("audit.1")
            if creates:
                path.rename(old)
            else:
                old.write_text(path.read_text())
            path.write_text("")
            log.rotate()
            self.assertEqual(old.read_text(), "first")

    def test_settings_of_the_rotation(self) -> None:
        settings = '{"maxage": 7, "compress": true, "localtime": false}'
        with capturedLogs() as events:
            config = load_config({"enable-log-rotation": "true", "log-rotation-config-json": settings}, {})
        self.assertEqual(config.log_rotation_config_json.max_age_s, 7 * 86_400)
        self.assertEqual([event["names"] for event in events], ["compress"])

    def test_twist(self) -> None:
        """The file of `twist --log-file` keeps its mode, and continues after a rotation."""
        options = {"logFile": self.path.open("a")}
        self.path.chmod(0o644)
        log_of_twist(options, load_config({}, {}))
        self.addCleanup(options["logFile"].close)
        moved = self.path.rename(f"{self.path}.1")
        options["logFile"].write("line")
        self.assertEqual((self.path.read_text(), moved.stat().st_mode & 0o777), ("line", 0o644))

    def test_file_that_was_moved_away(self) -> None:
        """If another program has moved the file, a new one is created and nothing is renamed."""
        log, write = self.open()
        write("first")
        moved = self.path.with_name("moved")
        self.path.rename(moved)
        log.rotate()
        write("second")
        self.assertIn("second", self.path.read_text())
        self.assertNotIn("second", moved.read_text())
        self.assertFalse(self.path.with_name("member.log.1").exists())

    def test_several_outputs(self) -> None:
        """The log can go to several places, with etcd's keys, and files are rotated by size if that is set."""
        out, rotation = io.StringIO(), '{"maxsize": 1, "maxbackups": 1}'
        self.patch(sys, "stdout", out)
        options = {"log-outputs": f"stdout,{self.path}", "log-format": "json", "log-rotation-config-json": rotation}
        observer = log_of_command(load_config({**options, "enable-log-rotation": "true"}, {})).observer()
        for _ in range(4):
            observer(
                {
                    "log_level": LogLevel.critical,
                    "log_format": "{text}",
                    "text": "x" * 1_000_000,
                    "log_time": 1.5,
                    "log_namespace": "test",
                    "log_failure": Failure(ValueError("why")),
                }
            )
        first = json.loads(out.getvalue().splitlines()[0])
        self.assertIn("ValueError: why", first.pop("stacktrace"))
        self.assertEqual(
            first, {"level": "fatal", "ts": "1970-01-01T00:00:01.500000Z", "caller": "test", "msg": "x" * 1_000_000}
        )
        self.assertEqual(sorted(each.name for each in self.path.parent.iterdir()), ["member.log", "member.log.1"])

    def test_terminal_keeps_its_hangup(self) -> None:
        """Without a log file, SIGHUP is not handled."""
        before = signal.getsignal(signal.SIGHUP)
        for options in ({}, {"audit-log": "-"}):
            ProcessLog(load_config(options, {}), lambda: self.fail("not opened")).watch(self.reactor, lambda: None)
            self.assertIs(signal.getsignal(signal.SIGHUP), before)

    def test_hangup_with_only_the_audit_log_in_a_file(self) -> None:
        """After logrotate has moved the audit log, SIGHUP reopens it."""
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_IGN))
        audit_log = AuditLogService(str(self.path), InlineWorker(), self.reactor)
        log = ProcessLog(load_config({"audit-log": str(self.path)}, {}), "stderr")
        log.watch(self.reactor, lambda: audit_log)
        self.addCleanup(log.unwatch)
        audit_log.startService()
        self.addCleanup(audit_log.stopService)
        log.note_audit_log()
        self.path.rename(self.path.with_name("moved"))
        os.kill(os.getpid(), signal.SIGHUP)
        self.reactor.advance(0)
        self.assertEqual(sorted(each.name for each in self.path.parent.iterdir()), ["member.log", "moved"])

    def test_where_twistd_says(self) -> None:
        """twistd's options determine where the log is written."""
        options = {"logger": None, "syslog": False, "logfile": None, "nodaemon": True, "prefix": "x"}
        config = load_config({"data-dir": self.mktemp()}, {})
        out = io.StringIO()
        self.patch(sys, "stdout", out)
        log = log_of_twistd(options, config)
        assert log is not None
        log.observer()({"log_level": LogLevel.info, "log_format": "hello", "log_namespace": "test", "log_time": 0.0})
        self.assertIn("hello", out.getvalue())
        self.assertIsNone(log_of_twistd({**options, "logger": object()}, config))

    def test_application_gets_the_observer(self) -> None:
        """twistd finds the log as a component of the application."""
        config = load_config({"data-dir": self.mktemp()}, {})
        log = ProcessLog(config, str(self.path))
        application = Application("test")
        service = MemberProcess(MemberService(config, self.reactor), self.reactor, StartupReporter(), log)
        service.setServiceParent(application)
        assert isinstance(application, Componentized)
        self.assertIsNotNone(application.getComponent(ILogObserver))
        self.assertEqual(list(IService(application)), [service])  # type: ignore[call-overload]
