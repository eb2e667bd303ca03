"""The real services of a member, in trial's process: their names, their order, and starts that do not finish."""

import contextlib
import os
import threading
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet import reactor  # noqa: TID251 - trial's
from twisted.internet.defer import CancelledError, Deferred, fail, maybeDeferred
from twisted.trial.unittest import TestCase

from tests.support.members.workers import WAIT_S
from tests.support.security.encryption import NEW, write_keys
from twistedkv import embed
from twistedkv.app.service import MemberService
from twistedkv.scheduling.deferreds import first_of
from twistedkv.server.persistence.worker import StorageWorker

# All but "standby" and "last-index", which need PostgreSQL.
CHILDREN = [
    "data-directory",
    "certificates",
    "storage",
    "certificate-expiry",
    "peer-port",
    "raft",
    "tasks",
    "lost-files",
    "leaderless",
    "certificate-register",
    "audit-log",
    "encryption",
    "shipping",
    "trust-backup",
    "rehearsals",
    "client-ports",
    "leadership",
    "backup",
]
AWAITED_THREADS = {"database", "wal", "audit"}
# A stop does not wait for these, because they may hang.
UNAWAITED_THREADS = {"keys", "shipping", "trust", "rehearsals", "backup"}


def resources(member: MemberService) -> set[object]:
    """The storage threads of this process, and the member's open files."""
    found: set[object] = {each for each in threading.enumerate() if each.name in AWAITED_THREADS | UNAWAITED_THREADS}
    for descriptor in os.listdir("/proc/self/fd"):
        with contextlib.suppress(FileNotFoundError):  # the descriptor that has listed the directory
            target = os.readlink(f"/proc/self/fd/{descriptor}")
            if target.startswith(str(member.config.data_dir.parent)):
                found.add(target)
    return found


class ServiceTests(TestCase):
    """trial also fails a test that leaves a timer, a port or a connection in the reactor."""

    def member(self, **options: embed.Value | None) -> MemberService:
        directory = Path(self.mktemp()).resolve()
        (directory / "backups").mkdir(parents=True)
        write_keys(directory / "key", NEW)
        defaults: dict[str, embed.Value] = {
            "data_dir": directory / "data",
            "storage": "memory:",
            "unsafe_no_fsync": True,
            "audit_log": directory / "audit",
            "allow_plaintext": True,
            "listen_client_urls": "http://127.0.0.1:0",
            "listen_peer_urls": "http://127.0.0.1:0",
            "backup_dir": directory / "backups",
            "encryption_key_file": directory / "key",
        }
        member = embed.member(**defaults | options)
        self.addCleanup(member.stopService)
        return member

    def after_start_of(self, member: MemberService, name: str, then: Callable[[], Deferred[Any]]) -> None:
        """Make the next start of one child end with the result of ``then``."""

        def add(added: str, child: Service) -> None:
            MemberService.add(member, added, child)
            if added == name:
                patch.restore()
                start = child.startService
                self.patch(child, "startService", lambda: maybeDeferred(start).addCallback(lambda _: then()))

        patch = self.patch(member, "add", add)

    async def assert_closes(self, member: MemberService, before: set[object], name: str) -> None:
        """Stop the member, and check that nothing is left open."""
        await member.stopService()
        self.assertEqual(list(member), [], name)
        for thread in set(threading.enumerate()) - before:
            if thread.name in UNAWAITED_THREADS:
                thread.join(WAIT_S)
        self.assertEqual(resources(member) - before, set(), name)

    async def test_children_by_name(self) -> None:
        """``getServiceNamed`` finds the running children, and the children of ``tasks``."""
        member = self.member()
        member.startService()
        await member.when_ready()
        self.assertEqual([child.name for child in member], CHILDREN)
        self.assertLessEqual(AWAITED_THREADS | UNAWAITED_THREADS, {thread.name for thread in threading.enumerate()})
        for name in CHILDREN:
            self.assertTrue(member.getServiceNamed(name).running, name)
            self.assertIs(member.getServiceNamed(name).parent, member)
        self.assertTrue(member.getServiceNamed("tasks").getServiceNamed("cluster-version").running)

    async def test_stop_in_reverse_order(self) -> None:
        """Each child has stopped completely before the previous child begins to stop."""
        member = self.member()
        member.startService()
        await member.when_ready()
        events: list[str] = []

        def observe(child: Service) -> None:
            def stop(original: Callable[[], object] = child.stopService) -> Deferred[None]:
                events.append(f"stopping {child.name}")
                return maybeDeferred(original).addCallback(lambda _: events.append(f"stopped {child.name}"))

            self.patch(child, "stopService", stop)

        for child in member:
            observe(child)
        await member.stopService()
        self.assertEqual(events, [f"{what} {name}" for name in CHILDREN[::-1] for what in ("stopping", "stopped")])

    async def test_failed_start_of_each_child(self) -> None:
        """Whichever child fails to start, the application gets its error. Everything is closed, for another try."""
        for name in CHILDREN:
            member, error = self.member(), OSError(name)
            before = resources(member)
            self.after_start_of(member, name, lambda error=error: fail(error))  # type: ignore[misc]
            member.startService()
            self.assertIs(await member.when_failed(), error)
            await self.assert_closes(member, before, name)
        member.startService()
        await member.when_ready()

    async def test_stop_during_the_start_of_each_child(self) -> None:
        """Whichever child is starting, the member can be stopped, and that does not count as a failure."""
        for name in CHILDREN:
            member, reached = self.member(), Deferred[None]()
            before = resources(member)

            def hang(reached: Deferred[None] = reached) -> Deferred[None]:
                reactor.callLater(0, reached.callback, None)  # type: ignore[attr-defined]
                return Deferred()

            self.after_start_of(member, name, hang)
            member.startService()
            ready, failed = member.when_ready(), member.when_failed()
            await reached
            await self.assert_closes(member, before, name)
            self.failureResultOf(ready, CancelledError)
            self.assertNoResult(failed)

    async def test_stop_during_each_storage_call_of_the_start(self) -> None:
        """What a storage thread opens after the start was cancelled is closed, too."""
        run = StorageWorker.run

        def counted(worker: StorageWorker, blocking: Callable[..., Any], *args: Any, **named: Any) -> Deferred[Any]:
            is_chosen = next(numbers) == chosen

            def call() -> Any:
                if is_chosen:
                    reactor.callFromThread(reached.callback, None)  # It arrives before the result.
                return blocking(*args, **named)

            return run(worker, call)

        self.patch(StorageWorker, "run", counted)
        for chosen in count():
            member, numbers, reached = self.member(storage=None), count(), Deferred[None]()
            before = resources(member)
            member.startService()
            is_ready = await first_of(reached, member.when_ready())
            await self.assert_closes(member, before, f"call {chosen}")
            if is_ready:
                break
        self.assertGreater(chosen, 5)

    async def test_children_that_start_partly(self) -> None:
        """A child that fails in the middle of its own start closes what it has opened until then."""
        failing: tuple[tuple[str, dict[str, embed.Value]], ...] = (
            ("storage", {"wal_dir": "/dev/null/wal"}),
            ("audit-log", {"audit_log": "/dev/null/audit"}),
            ("client-ports", {"listen_client_urls": "http://127.0.0.1:0,unix:///dev/null/socket"}),
        )
        for name, options in failing:
            member = self.member(**options)
            before = resources(member)
            member.startService()
            self.assertIn("/dev/null", str(await member.when_failed()), name)
            await self.assert_closes(member, before, name)
