"""A member as a process: start, standby, failures and exit status."""

import atexit
import io
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from twisted.internet.error import CannotListenError
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import issue_certificates
from tests.unit.app.fakes import FakeAssembly, SlowService
from twistedkv.app import service
from twistedkv.app.data.directory import DataDirectory
from twistedkv.app.process.service import MemberProcess, make_service
from twistedkv.app.process.startup import (
    DATA_LOST_STATUS,
    HALTED_STATUS,
    REMOVED_STATUS,
    START_FAILED_STATUS,
    StartupReporter,
)
from twistedkv.app.service import MemberService, use_monotonic_time
from twistedkv.config.load import load_config
from twistedkv.errors import InconsistentDataError, RemovedError, StoppedError
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.storage.backend import DatabaseInUseError, DatabaseUnavailableError
from twistedkv.storage.wal.base import WALMissingError
from twistedkv.storage.wal.files import WALCorruptError


class _Launch(StartupReporter):
    """Records messages instead of ending the process."""

    def __init__(self) -> None:
        super().__init__()
        self.said: list[tuple[int | None, str]] = []  # exit status and message; None for a successful start

    def started(self) -> None:
        self.said.append((None, ""))

    def ended(self, status: int, line: str) -> None:
        self.said.append((status, line))


class StartupReporterTests(SynchronousTestCase):
    """When the operator learns why a member has ended."""

    def setUp(self) -> None:
        self.errors = io.StringIO()
        self.patch(sys, "__stderr__", self.errors)
        self.at_exit: list[Callable[[], object]] = []
        self.patch(atexit, "register", lambda call, *arguments: self.at_exit.append(partial(call, *arguments)))

    def test_member_stops_itself(self) -> None:
        """The reason is printed at once, not only when everything is closed."""
        for status in (HALTED_STATUS, REMOVED_STATUS):
            StartupReporter().ended(status, f"reason {status}")
        self.assertEqual(self.errors.getvalue(), "twistedkv: reason 1\ntwistedkv: reason 0\n")

    def test_failed_start(self) -> None:
        """The reason is printed when the process exits, because the caller may then try again."""
        StartupReporter().ended(START_FAILED_STATUS, "no disk")
        self.assertEqual(self.errors.getvalue(), "")
        self.at_exit[-1]()  # the last one is called first
        self.assertEqual(self.errors.getvalue(), "twistedkv: no disk\n")


class MemberProcessTests(SynchronousTestCase):
    """A member with its own process."""

    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.launch = _Launch()
        self.members = FakeAssembly()
        self.config = load_config({"data-dir": self.mktemp()}, {})
        self.service = self.make_service()

    def make_service(self) -> MemberProcess:
        return MemberProcess(MemberService(self.config, self.reactor, self.members), self.reactor, self.launch, None)

    def start(self) -> SlowService:
        self.service.startService()
        return self.members[-1]

    def test_started_once_clients_can_connect(self) -> None:
        """The start is reported when the member is listening."""
        member = self.start()
        self.assertEqual(self.launch.said, [])
        member.starting.callback(None)
        self.assertEqual(self.launch.said, [(None, "")])
        self.successResultOf(self.service.stopService())
        self.assertFalse(member.running)

    def test_member_gets_certificates(self) -> None:
        """Without certificate options the member uses automatically created ones."""
        config = self.start().config
        for path in (config.cert_file, config.key_file, config.trusted_ca_file, config.peer_cert_file):
            self.assertTrue(Path(path).is_file(), path)
        self.assertFalse(config.makes_client_certificates)
        self.assertFalse(config.client_cert_auth)  # a certificate of ours names no user

    def started_log(self) -> str:
        """What a member logs that starts now."""
        events: list[LogEvent] = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        self.start().starting.callback(None)
        self.successResultOf(self.service.stopService())
        return "\n".join(formatEvent(event) for event in events)

    def test_whose_certificates(self) -> None:
        """The log says how to connect."""
        self.assertIn("connect with the certificates in", self.started_log())
        self.config = load_config({"data-dir": self.mktemp()}, {})
        self.service = self.make_service()
        pki = self.config.data_dir / "pki"
        issue_certificates(pki, Path(self.mktemp()), ("127.0.0.1",))
        self.assertIn(f"connect with the certificates in {pki.absolute()}", self.started_log())
        (pki / "client.crt").unlink()  # only on the machines of the clients
        self.service = self.make_service()
        log = self.started_log()
        self.assertIn(f"need a certificate from the CA in {pki.absolute()}", log)
        self.assertNotIn("client.crt", log)

    def test_certificates_are_renewed(self) -> None:
        """A member that runs for months replaces its own certificates in time."""
        member = self.start()
        member.starting.callback(None)
        certificate = Path(member.config.cert_file)
        certificate.unlink()  # like one that expires soon
        self.reactor.advance(3600)
        self.assertTrue(certificate.exists())
        Path(member.config.trusted_ca_file).write_text("damaged")
        self.reactor.advance(3600)  # logged
        self.successResultOf(self.service.stopService())
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_port_taken(self) -> None:
        """An error that the operator can fix is reported in one line, and the reactor stops."""
        self.start().starting.errback(CannotListenError("127.0.0.1", 2379, OSError(98, "Address already in use")))
        ((what, line),) = self.launch.said
        self.assertEqual(what, START_FAILED_STATUS)
        self.assertIn("127.0.0.1:2379", line)
        self.assertIn("stop the program that uses it", line)
        self.assertNotIn("\n", line)
        self.assertTrue(self.reactor.hasStopped or self.reactor.whenRunningHooks)

    def test_unexpected_error(self) -> None:
        """Any other error is logged with its traceback, and reported by name."""
        self.start().starting.errback(ZeroDivisionError("no\nway"))
        self.assertEqual(
            self.launch.said, [(START_FAILED_STATUS, "ZeroDivisionError: no way; the log has the traceback")]
        )
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_refused_bootstrap(self) -> None:
        """A member that cannot join its cluster reports the reason without a traceback."""
        self.start().starting.errback(BootstrapError("member 1 has already been bootstrapped"))
        self.assertEqual(self.launch.said, [(START_FAILED_STATUS, "member 1 has already been bootstrapped")])
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_damaged_log(self) -> None:
        """The message says what is damaged, and what to do."""
        self.start().starting.errback(WALCorruptError("x.wal", 8, "a damaged record"))
        status, line = self.launch.said[-1]
        self.assertEqual(status, START_FAILED_STATUS)
        self.assertEqual(
            line, "x.wal: offset 8: a damaged record; restore a backup, or replace this member of the cluster"
        )

    def test_directory_in_use(self) -> None:
        """A second member on the same directory is refused, and the first one continues."""
        self.start().starting.callback(None)
        second = self.make_service()
        second.startService()
        self.assertEqual(len(self.members), 1)
        self.assertIn("another member is using it", self.launch.said[-1][1])
        self.successResultOf(second.stopService())
        self.successResultOf(self.service.stopService())

    def test_stop_while_starting(self) -> None:
        """A member stopped during its start does not report a failure."""
        self.start()
        self.successResultOf(self.service.stopService())
        self.assertEqual(self.launch.said, [])
        directory = DataDirectory(self.config.data_dir)
        directory.claim()  # it was let go
        directory.release()

    def test_member_that_stops_itself(self) -> None:
        """If a member has to stop, the process reports the reason and ends."""
        member = self.start()
        member.starting.callback(None)
        member.on_failure(OSError("the disk is gone"))
        self.assertEqual(self.launch.said[-1], (HALTED_STATUS, "the disk is gone"))

    def test_loss_that_cannot_be_recorded(self) -> None:
        """The exit status tells a supervisor that a restart would begin without data."""
        self.patch(service, "record_storage", lambda *_: None)
        member = self.start()
        member.starting.callback(None)
        member.on_failure(WALMissingError("wal"))
        self.assertEqual([what for what, _ in self.launch.said], [None, DATA_LOST_STATUS])

    def test_removed_member(self) -> None:
        """A removed member ends with status 0, so that a supervisor does not restart it."""
        member = self.start()
        member.starting.callback(None)
        member.on_failure(RemovedError())
        self.assertEqual([what for what, _ in self.launch.said], [None, REMOVED_STATUS])

    def test_member_that_stops_itself_while_it_starts(self) -> None:
        """A member that has to stop during its start reports one failed start."""
        member = self.start()
        member.on_failure(InconsistentDataError("the data differ"))
        member.starting.errback(StoppedError())
        ((what, line),) = self.launch.said
        self.assertEqual(what, START_FAILED_STATUS)
        self.assertIn("the data differ", line)


class StandbyProcessTests(SynchronousTestCase):
    """A process that waits while another one serves its member."""

    def setUp(self) -> None:
        self.launch = _Launch()
        self.members = FakeAssembly()
        self.config = replace(load_config({"data-dir": self.mktemp()}, {}), standby=True)
        self.reactor = MemoryReactorClock()
        self.member = MemberService(self.config, self.reactor, self.members)
        self.service = MemberProcess(self.member, self.reactor, self.launch, None)
        self.service.startService()
        self.reactor.advance(0)

    def test_started_while_it_waits(self) -> None:
        """The start is reported when the process waits, and clients can connect only when it has taken over."""
        ready = self.member.when_ready()
        self.assertEqual(self.launch.said, [(None, "")])
        self.assertNoResult(ready)
        self.members[0].starting.callback(None)
        self.successResultOf(ready)

    def test_another_process_was_faster(self) -> None:
        """If another process locks the database first, this one waits again."""
        self.members[0].starting.errback(DatabaseInUseError("another member uses this database"))
        self.reactor.advance(0)
        first, second = self.members
        self.assertEqual((first.running, second.running), (False, True))
        second.starting.callback(None)
        self.successResultOf(self.member.when_ready())
        self.successResultOf(self.service.stopService())

    def test_database_without_free_connections(self) -> None:
        """If the database cannot be reached during the takeover, the process waits, and takes over later."""
        self.members[0].starting.errback(DatabaseUnavailableError("too many clients"))
        self.reactor.advance(1)
        _, second = self.members
        second.starting.callback(None)
        self.successResultOf(self.member.when_ready())
        self.successResultOf(self.service.stopService())

    def test_failure_after_waiting(self) -> None:
        """If the process cannot take over, it ends like a member that had started."""
        self.members[0].starting.errback(OSError("no disk"))
        self.assertEqual(self.launch.said[-1], (HALTED_STATUS, "no disk"))


class MonotonicTimeTests(SynchronousTestCase):
    """Timers do not depend on the system clock."""

    def test_process_waits_by_the_monotonic_clock(self) -> None:
        """Timers of twistd's process ignore a change of the system clock. Logs of twisted.web still have the date."""
        system_s = 1_800_000_000.0
        self.patch(service, "wall_clock", lambda: system_s)
        reactor = SelectReactor()
        self.addCleanup(reactor.disconnectAll)
        make_service(load_config({"data-dir": self.mktemp()}, {}), reactor)
        began_s = reactor.seconds()
        self.assertEqual(began_s // 100, system_s // 100)
        system_s -= 600
        self.assertGreaterEqual(reactor.seconds(), began_s)

    def test_too_late(self) -> None:
        """A reactor that already has delayed calls is refused and not changed."""
        reactor = MemoryReactorClock()
        reactor.callLater(1, int)
        self.assertRaises(ValueError, use_monotonic_time, reactor)
        self.assertEqual(reactor.seconds(), 0)
