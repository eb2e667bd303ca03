"""The table of a folder, with a server in memory."""

from base64 import b64decode
from random import Random

from tests.unit.console.streams import StreamCase
from twistedkv.client import methods
from twistedkv.console.actions.folders import read_timeline
from twistedkv.pb import rpc_pb2 as pb


class FolderTests(StreamCase):
    def test_orders(self):
        """The rows are the first of all keys that match, in each order and direction, however many there are."""
        dice = Random(1)
        pairs = {f"a/{number:04}": dice.choice(["red", "Green", "blue"]) + str(dice.random()) for number in range(2500)}
        self.write(pairs | {"b": "green"})
        for order, is_descending, text, expected in (
            ("name", False, "", sorted(pairs)),
            ("name", True, "", sorted(pairs, reverse=True)),
            ("changed", True, "", sorted(pairs, reverse=True)),
            ("value", False, "", sorted(pairs, key=lambda key: pairs[key].lower())),
            ("name", False, "GREEN 249", [key for key in pairs if "G" in pairs[key] and "249" in key + pairs[key]]),
        ):
            query = {"order": order, "isDescending": is_descending, "filter": text}
            table = self.lines("table", prefix="a/", limit=50, **query)[-1]
            self.assertEqual([f"a/{b64decode(row['name']).decode()}" for row in table["rows"]], expected[:50], query)
            self.assertEqual(table["count"], len(expected))

    def test_first_rows_are_cheap(self):
        """In the order of names, a table counts all keys, but does not go through them, which would show progress."""
        self.write({f"a/{number}": "" for number in range(2500)})
        (table,) = self.lines("table", prefix="a/", limit=100, order="name", isDescending=False)
        self.assertEqual((len(table["rows"]), table["count"]), (100, 2500))

    def test_differences_first(self):
        """Beside its past, the keys that differ come first, and are counted beyond the limit."""
        past = self.write({"a/1": "same", "a/2": "old", "a/3": "old"})
        self.write({"a/2": None, "a/3": "new", "a/4": "new"})
        query = {"order": "name", "isDescending": False, "otherPrefix": "a/", "otherRevision": past}
        (table,) = self.lines("table", prefix="a/", limit=2, **query)
        self.assertEqual([(b64decode(row["name"]), bool(row["left"])) for row in table["rows"]], [(b"2", 0), (b"3", 1)])
        self.assertEqual((table["count"], table["differing"]), (4, 3))

    def test_timeline(self):
        """The timeline begins at the last compaction."""
        revisions = [self.write({"a": str(number)}) for number in range(3)]
        self.ask(methods.COMPACT, pb.CompactionRequest(revision=revisions[1]))
        line = self.run_now(read_timeline(self.session, {"prefix": ""}))
        self.assertEqual([line["oldest"], line["newest"]], revisions[1:])
