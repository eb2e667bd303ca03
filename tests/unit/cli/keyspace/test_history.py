"""``history``: which revisions of a key are left, and when they were reached."""

import os
import time
from datetime import UTC, datetime

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.keyspace import history
from twistedkv.pb.rpc_pb2 import PutRequest

_NOON = int(datetime(2024, 12, 17, 12, tzinfo=UTC).timestamp())


class HistoryTests(MemoryCommandCase):
    commands = (history,)

    def setUp(self) -> None:
        super().setUp()
        self.patch(os, "environ", {**os.environ, "TZ": "UTC"})
        time.tzset()
        self.addCleanup(time.tzset)

    def change_all(self) -> None:
        """Create, change, delete and create a key, from revision 2 to 6."""
        self.put("k", "a\nb")
        self.put("other", "x")
        self.put("k", "a\nc")
        self.delete("k")
        self.put("k", "again")

    def test_table(self) -> None:
        """The newest revision comes first. Each has its time, what it did, and the beginning of the value."""
        self.change_all()
        self.put("k", "x" * 100)
        self.know_times({revision: _NOON + revision for revision in range(2, 8)})
        self.assertEqual(
            self.tkv("history", "k"),
            "REVISION  TIME                 CHANGE   VERSION  VALUE\n"
            f"       7  2024-12-17 12:00:07  changed        2  {'x' * 71}…\n"
            "       6  2024-12-17 12:00:06  created        1  again\n"
            "       5  2024-12-17 12:00:05  deleted\n"
            "       4  2024-12-17 12:00:04  changed        2  a\\nc\n"
            "       2  2024-12-17 12:00:02  created        1  a\\nb\n",
        )
        self.assertIn("x" * 100, self.tkv("history", "k", "--full"))

    def test_server_without_times(self) -> None:
        """Servers that do not know the times still have the revisions."""
        self.change_all()
        lines = self.tkv("history", "k").splitlines()
        self.assertEqual(lines[:2], ["REVISION  CHANGE   VERSION  VALUE", "       6  created        1  again"])
        self.assertNotIn("time", self.tkv_json("history", "k")[0])

    def test_json(self) -> None:
        """JSON has whole values, and lists the oldest revision first."""
        self.put("k", "x" * 100)
        self.delete("k")
        self.know_times({2: _NOON, 3: 0})
        self.assertEqual(
            self.tkv_json("history", "k"),
            [
                {"revision": 2, "time": "2024-12-17T12:00:00Z", "version": 1, "lease": 0, "value": "x" * 100},
                {"revision": 3, "deleted": True},
            ],
        )
        self.assertEqual(self.tkv("history", "none", "-w", "json"), "[]\n")

    def test_changes_of_the_value(self) -> None:
        """--diff shows how each revision changed the value."""
        self.change_all()
        self.know_times({4: _NOON})
        self.assertEqual(
            self.tkv("history", "k", "--diff"),
            "revision 6\n    + again\nrevision 5 (deleted)\n    - a\n    - c\n"
            "revision 4  2024-12-17 12:00:00\n      a\n    - b\n    + c\nrevision 2\n    + a\n    + b\n",
        )

    def test_compacted(self) -> None:
        """What a compaction has left begins with the value at its revision, which may be older."""
        self.change_all()
        self.compact(3)
        self.know_times({3: _NOON}, oldest=3)
        result = self.run_command("history", "k")
        self.assertEqual(result.stderr, "Revisions before 3 (2024-12-17 12:00:00) have been compacted.\n")
        self.assertEqual([line.split()[0] for line in result.stdout.splitlines()[1:]], ["6", "5", "4", "2"])

    def test_many_revisions(self) -> None:
        """All pages of a long history are read."""
        for number in range(2500):
            self.member.begin("Put", PutRequest(key=b"k", value=b"%d" % number))
        self.member.turn()
        self.know_times({revision: _NOON + revision for revision in range(2, 3000)})
        found = self.tkv_json("history", "k")
        self.assertEqual([each["value"] for each in found], [str(number) for number in range(2500)])
        self.assertTrue(all("time" in each for each in found))
