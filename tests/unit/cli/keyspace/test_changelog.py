"""``history --prefix``, with a member in memory."""

import re

import click

from tests.support.commands.changes import ImportCase
from twistedkv.cli.keyspace import changelog, transfer
from twistedkv.client.kv import changelog as reading
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import TXN


class ChangelogTests(ImportCase):
    commands = (transfer, changelog)

    def setUp(self):
        super().setUp()
        self.cluster.methods = dict(self.member.table.by_path)

    def listed(self, *options):
        return self.tkv_json("history", "--prefix", "p/", *options)

    def spans(self, *options):
        return [(each["first_revision"], each["revision"]) for each in self.listed(*options)]

    def continue_change(self, first, message=b""):
        put = pb.RequestOp(request_put=pb.PutRequest(key=b"p/part"))
        self.call(TXN, pb.TxnRequest(success=[put], continues=first, message=message))

    def test_import_and_revert_are_one_entry_each(self):
        """That holds for any number of transactions, and also if two imports have the same message."""
        self.put("other", "")
        for value in "ab":
            self.tkv("import", self.file({f"{n:03}": value for n in range(300)}), "--to=p/", "-m", "why", "--yes")
        self.tkv("revert", "--prefix", "p/", "--to=2", "-m", "back", "--yes")
        found = [(each["message"], len(each["keys"]), each["keys"][0]) for each in self.listed()]
        kinds = [("back", "deleted"), ("why", "changed"), ("why", "created")]
        self.assertEqual(found, [(message, 300, {"key": "p/000", "change": change}) for message, change in kinds])
        self.assertEqual(self.spans()[1:], [(6, 8), (3, 5)])

    def test_pages_do_not_split_a_change(self):
        """Revisions 3 and 5 are one change, with another one between them."""
        for _ in range(3):
            self.put("p/key", "")
        self.continue_change(3)
        self.put("p/key", "")
        self.assertEqual(self.spans("--limit=1"), [(6, 6)])
        self.assertEqual(self.spans("--limit=2"), [(6, 6), (3, 5), (4, 4)])
        (option,) = re.findall(r"--before \d+", self.run_command("history", "--prefix", "p/", "--limit=2").stderr)
        self.assertEqual(self.spans(*option.split()), [(2, 2)])

    def test_claim_to_continue_another_change(self):
        """It is not merged with that change, and does not make a page long."""
        self.patch(reading, "MAX_GROUP", 2)
        for _ in range(3):
            self.put("p/key", "")
        self.continue_change(2, b"another message")
        self.assertEqual(self.spans("--limit=0"), [(5, 5), (4, 4), (3, 3), (2, 2)])
        self.assertEqual(self.spans("--limit=1"), [(5, 5), (4, 4)])

    def test_after_a_compaction(self):
        """The changes that have made the current values stay, and do not claim to be complete."""
        self.tkv("import", self.file({"a": "1", "b": "1"}), "--to=p/", "-m", "why", "--yes")
        self.compact(self.put("p/b", "2"))
        for _ in range(5):
            self.cluster.advance(1)
        found = [(each.get("message"), each["partial"], [key["key"] for key in each["keys"]]) for each in self.listed()]
        self.assertEqual(found, [(None, False, ["p/b"]), ("why", True, ["p/a"])])

    def test_dry_run_refuses_a_long_message(self):
        self.assertRaises(KVError, self.tkv, "import", self.file({"a": "1"}), "-m", "x" * 1_001, "--dry-run")

    def test_text_stays_on_its_line(self):
        self.continue_change(0, b"one\n\x1b[2Jtwo")
        self.assertRegex(self.tkv("history", "--prefix", ""), r"^revision 2 .*one\\n\\x1b\[2Jtwo\n +created +p/part\n$")
        self.assertEqual(self.listed()[0]["message"], "one\n\x1b[2Jtwo")

    def test_options_of_the_other_kind(self):
        for options in (["--prefix", "--diff"], ["--limit=1"], ["--before=9"]):
            self.assertRaises(click.UsageError, self.tkv, "history", "p/", *options)
