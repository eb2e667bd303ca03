"""When revisions were reached, with real processes and real time."""

import json
from datetime import UTC, datetime, timedelta
from urllib.request import urlopen

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.client import BlockingClient


def this_second() -> datetime:
    """When the current second began."""
    return datetime.now(UTC).replace(microsecond=0)


def wait_for_a_later_second() -> None:
    """Wait until the clock shows another second."""
    end = this_second() + timedelta(seconds=1)
    until("time passes", lambda: datetime.now(UTC) >= end)


class HistoryTests(ServerCase):
    def test_times_survive_a_crash(self) -> None:
        """Revisions have the second in which they were reached. After a crash, changes that are replayed from the log
        keep their time."""
        (server,) = self.start(TwistedkvProcess, plaintext=True)
        kv = BlockingClient(server.endpoint, timeout_s=HANG_S)
        self.addCleanup(kv.close)
        began = this_second()
        first = kv.put("k", "1")
        wait_for_a_later_second()
        between = datetime.now(UTC)
        wait_for_a_later_second()
        second = kv.put("k", "2")
        times = [kv.times([revision])[revision] for revision in (first, second)]
        self.assertTrue(began <= times[0] < between < times[1] <= datetime.now(UTC), (began, between, times))
        self.assertEqual(kv.revision_at(between), first)
        asked = json.dumps({"revisions": [first, second]}).encode()
        with urlopen(f"{server.endpoint}/v3/history/times", asked, HANG_S) as response:
            self.assertEqual(json.load(response)["seconds"], [f"{each.timestamp():.0f}" for each in times])
        self.assertEqual(kv.revision_at(datetime.now(UTC)), second)
        last = kv.put("k", "3")
        server.kill9()
        killed = datetime.now(UTC)
        wait_for_a_later_second()
        server.start()
        after = [kv.times([revision])[revision] for revision in (first, second, last)]
        self.assertEqual(after[:2], times)
        self.assertTrue(times[1] <= after[2] <= killed, (after, killed))


class PastTimeTests(CommandCase):
    """Commands that are given a time. Keys change in different seconds."""

    def change(self) -> str:
        """Change some keys, and return a time before that."""
        self.put_all({"/a/size": "3", "/a/theme": "dark", "/b": "x"})
        wait_for_a_later_second()
        before = f"{this_second():%Y-%m-%dT%H:%M:%SZ}"
        wait_for_a_later_second()
        self.put_all({"/a/theme": "light", "/a/new": "y"})
        self.tkv("del", "/a/size")
        return before

    def test_yesterday_again(self) -> None:
        """What a key was, when it changed, what has changed since, and how to restore it, also after a restart."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        before = self.change()
        for _ in range(2):
            self.assertEqual(self.tkv("get", "/a/theme", "--at", before), "/a/theme\ndark\n")
            older, newer = self.tkv_json("history", "/a/theme")
            self.assertTrue(older["time"] < before < newer["time"], (older, before, newer))
            changes = self.run_command("diff", "/a/", "--from", before, status=1).stdout
            self.assertEqual(changes, "+ new  y\n- size  3\n~ theme\n    - dark\n    + light\n")
            self.server.restart()
        refused = self.refusal("revert", "--prefix", "/a/", "--to", "52 weeks ago", "--yes")
        self.assertIn("there were no keys yet at", refused)
        self.assertIn("Reverted 3 keys", self.tkv("revert", "--prefix", "/a/", "--to", before, "--yes"))
        self.assertEqual(self.tkv("diff", "/a/", "--from", before), "")
        self.assertEqual(self.tkv("get", "--prefix", "/a/"), "/a/size\n3\n/a/theme\ndark\n")

    def test_compacted_time(self) -> None:
        """The error names the oldest revision that is left, and its time, which can then be read."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        before = self.change()
        oldest = self.tkv_json("history", "/a/theme")[1]
        self.tkv("compact", str(oldest["revision"]))
        time = oldest["time"].replace("T", " ").rstrip("Z")
        hint = f"Hint: the oldest revision that is left is {oldest['revision']}, from {time}"
        for command in (("get", "/a/theme", "--at"), ("revert", "/a/theme", "--to"), ("diff", "/a/", "--from")):
            done = self.run_command(*command, before, status=2 if command[0] == "diff" else 1, TZ="UTC")
            self.assertIn("no data is left from", done.stderr)
            self.assertIn(hint, done.stderr)
        self.assertEqual(self.tkv("get", "/a/theme", "--at", oldest["time"]), "/a/theme\nlight\n")

    def test_each_member_knows_the_times(self) -> None:
        """All members give the same times, also one that was down during the changes."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, secure=False)
        cluster.start()
        self.server, _, late = cluster.members
        late.stop()
        before = self.change()
        wait_for_a_later_second()
        late.start()
        times = [each["time"] for each in self.tkv_json("history", "/a/theme")]
        self.assertTrue(times[0] < before < times[1], (times, before))
        for self.server in cluster.members:
            self.assertEqual(self.tkv("get", "/a/theme", "--at", before), "/a/theme\ndark\n")
            self.assertEqual([each["time"] for each in self.tkv_json("history", "/a/theme")], times)
        self.assertIn("Reverted 1 key ", self.tkv("revert", "/a/theme", "--to", before, "--yes"))
