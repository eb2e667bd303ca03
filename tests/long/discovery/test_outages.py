"""Programs lead, mirror keys and stay registered while their cluster is killed, paused, compacted and upgraded."""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from random import Random
from typing import Any

from google.protobuf.message import Message

from tests import ROOT
from tests.long import scaled
from tests.support.load.worker import MIRRORED, REGISTERED, TTL_S
from tests.support.load.writing import Writer
from tests.support.released.program import EarlierProcess
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.pb import rpc_pb2 as pb

_OUTAGES = scaled(7)
_SEED = 1
_RECOVERY_S = TTL_S + 5.0
_LONGEST_OUTAGE_S = 2.0 * TTL_S
_PREFIX = MIRRORED.rstrip("/").encode()
_ALL = {"key": MIRRORED.encode(), "range_end": _PREFIX + b"0"}
_COMPACTED = 11  # The status code if an earlier attempt has already compacted the revision.


class Worker:
    """A process of :mod:`tests.support.load.worker`, and its events so far."""

    def __init__(self, role: str, members: Sequence[ServerProcess], changed: threading.Condition) -> None:
        tls = members[0].tls
        assert tls is not None
        files = (str(tls.ca), str(tls.client_cert), str(tls.client_key))
        command = [sys.executable, "-m", "tests.support.load.worker", role, *files]
        self.role = role
        self.events: list[dict[str, Any]] = []
        self._changed = changed
        self._process = subprocess.Popen(
            [*command, *(each.endpoint for each in members)], cwd=ROOT, stdout=subprocess.PIPE, text=True
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @property
    def leads(self) -> bool:
        """Whether it has begun to lead, and not stopped."""
        return bool(self.events) and self.events[-1]["event"] == "leads"

    def stop(self) -> int:
        """End it, and return its exit status. Can be called twice."""
        self._process.terminate()
        status = self._process.wait(HANG_S)
        self._reader.join(HANG_S)
        return status

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                with self._changed:
                    self.events.append(json.loads(line))
                    self._changed.notify_all()


class OutageTests(ServerCase):
    longest_s = 600.0 + 60 * _OUTAGES

    def setUp(self) -> None:
        """Start a cluster, two programs that want to lead, one that mirrors keys, and one that is registered."""
        super().setUp()
        self.random = Random(_SEED)
        cluster = self.cluster_of(*[EarlierProcess] * 3)
        self.members = cluster.members
        cluster.start()
        self.changed = threading.Condition()
        self.workers = [Worker(role, self.members, self.changed) for role in ("lead", "lead", "mirror", "register")]
        for worker in self.workers:
            self.addCleanup(worker.stop)
        self.wait_for("all programs have begun", lambda: all(worker.events for worker in self.workers), HANG_S)
        self.mirror = self.workers[2]
        self.deleted: set[bytes] = set()
        self.writer = Writer(lambda: self.members, _PREFIX, pause_s=0.05)
        self.writer.start()
        self.addCleanup(self.writer.finish)

    def test_programs_go_on(self) -> None:
        """There are never two leaders. After each outage, one leads soon, the key is there, and no change is missed."""
        print(f"\nseed {_SEED}")
        ends_s = []
        for number, outage in zip(range(_OUTAGES), self.outages(), strict=False):
            began_s = time.monotonic()
            outage()
            for member in self.members:
                member.wait_until_ready()
            ends_s.append(time.monotonic())
            self.recover()
            took_s, recovery_s = ends_s[-1] - began_s, time.monotonic() - ends_s[-1]
            print(f"{number + 1}. {outage.__name__}: {took_s:.1f} s, and {recovery_s:.1f} s to recover")
        self.writer.finish()
        self.wait_for("the mirror has all changes", self.is_mirrored(), _RECOVERY_S)
        self.assertEqual([worker.stop() for worker in self.workers], [0] * 4)
        self.check_leaders(ends_s)
        found = self.call(pb.RangeRequest(**_ALL)).kvs
        self.assertEqual(self.mirror.events[-1]["keys"], {pair.key.decode(): pair.value.decode() for pair in found})
        self.assertGreater(len(found), 0)

    # --- outages -----------------------------------------------------------------------------------------------------

    def outages(self) -> Iterator[Callable[[], None]]:
        """Each kind once in random order, and again."""
        kinds = [self.kill_one, self.kill_all, self.restart, self.pause_one, self.pause_all, self.compact, self.upgrade]
        while True:
            yield from self.random.sample(kinds, len(kinds))

    def kill_one(self) -> None:
        self.kill([self.random.choice(self.members)])

    def kill_all(self) -> None:
        self.kill(self.members)

    def kill(self, members: Sequence[ServerProcess]) -> None:
        for member in members:
            member.kill9()
        self.last()
        start_together(members)

    def restart(self) -> None:
        self.random.choice(self.members).restart()

    def pause_one(self) -> None:
        self.pause([self.random.choice(self.members)])

    def pause_all(self) -> None:
        self.pause(self.members)

    def pause(self, members: Sequence[ServerProcess]) -> None:
        for member in members:
            member.pause()
        self.last()
        for member in members:
            member.resume()

    def compact(self) -> None:
        """Delete old keys and compact the changes while one member is down."""
        member = self.random.choice(self.members)
        member.kill9()
        old = sorted({*self.writer.acknowledged} - self.deleted)[:-10]
        if old:
            self.call(pb.DeleteRangeRequest(key=old[0], range_end=old[-1] + b"\0"))
            self.deleted.update(old)
        self.call(pb.CompactionRequest(revision=self.call(pb.RangeRequest(key=b"x")).header.revision))
        member.start()

    def upgrade(self) -> None:
        """One member after the other; from the second time on, this only restarts them."""
        for member in self.members:
            assert isinstance(member, EarlierProcess)
            member.upgrade()

    def last(self) -> None:
        """Let the outage last for a while, which may be longer than a lease."""
        threading.Event().wait(self.random.uniform(0, _LONGEST_OUTAGE_S))

    # --- checks ------------------------------------------------------------------------------------------------------

    def recover(self) -> None:
        """Check that everything works again soon."""
        began_s = time.monotonic()

        def remaining_s() -> float:
            return began_s + _RECOVERY_S - time.monotonic()

        self.wait_for("a program leads", lambda: any(worker.leads for worker in self.workers), remaining_s())
        self.wait_for("the mirror has all changes", self.is_mirrored(), remaining_s())
        registered = pb.RangeRequest(key=REGISTERED.encode())
        until("the registered key is there", lambda: bool(self.call(registered).kvs), remaining_s())

    def is_mirrored(self) -> Callable[[], bool]:
        """A condition: the mirror has seen each change so far, or a later one of the same key."""
        waiting = {key.decode(): revision for key, revision in self.writer.acknowledged.copy().items()}
        for key in self.deleted:
            del waiting[key.decode()]
        seen = 0

        def is_complete() -> bool:
            nonlocal seen
            for event in self.mirror.events[seen:]:
                seen += 1
                if event["event"] == "change" and event["revision"] >= waiting.get(event["key"], sys.maxsize):
                    del waiting[event["key"]]
            return not waiting

        return is_complete

    def check_leaders(self, ends_s: Sequence[float]) -> None:
        """Check that each one stopped before the next one began, and that their revisions grow. The next one began soon
        after that, or after the end of an outage."""
        terms = []
        for worker in self.workers:
            if worker.role == "lead":
                begun, ended = (
                    [each for each in worker.events if each["event"] == name] for name in ("leads", "stops")
                )
                terms += [(first["s"], last["s"], first["revision"]) for first, last in zip(begun, ended, strict=True)]
        terms.sort()
        for (_, stopped_s, old_revision), (began_s, _, revision) in pairwise(terms):
            self.assertLessEqual(stopped_s, began_s, "two programs led at the same time")
            self.assertLess(old_revision, revision)
            self.assertLess(began_s - max(stopped_s, *(each for each in ends_s if each < began_s), 0), _RECOVERY_S)
        print(f"{len(terms)} terms, {len(self.writer.acknowledged)} writes")

    def wait_for(self, what: str, condition: Callable[[], bool], timeout_s: float) -> None:
        """Wait until the events of the programs meet a condition."""
        with self.changed:
            self.assertTrue(self.changed.wait_for(condition, timeout_s), f"not in time: {what}")

    def call(self, request: Message) -> Any:
        """Make a call that can be repeated, on any member that is running."""
        replies: list[Any] = []

        def is_answered() -> bool:
            client = self.client(next(each for each in self.members if each.running))
            reply = client.call(request)
            client.close()
            replies.append(reply.message)
            return reply.code in (0, _COMPACTED)

        until(f"{type(request).__name__} is answered", is_answered)
        return replies[-1]
