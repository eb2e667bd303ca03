"""``ls`` and ``tree`` for a user who may read only some keys."""

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.keyspace import listing
from twistedkv.client.kv import rangereader
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.auth_pb2 import Permission

USER = "--user=ada:pw"


class RestrictedListingTests(MemoryCommandCase):
    commands = (listing,)

    def setUp(self):
        super().setUp()
        for key in ("one", "secret", "t/a/1", "t/a/2", "t/b/1", *(f"t/c/{number}" for number in range(9))):
            self.put(key, "v")
        self.member.add_user(
            "ada",
            Permission(key=b"empty/", range_end=b"empty0"),
            Permission(key=b"one"),
            Permission(key=b"secret", permType=Permission.WRITE),
            Permission(key=b"t/a/", range_end=b"t/a0"),
            Permission(key=b"t/c/1", range_end=b"t/c/7"),
        )
        self.cluster.require_login()

    def channel(self):
        return super().channel(user="ada", password="pw")

    def counts(self, *arguments):
        return {row["name"]: row["keys"] for row in self.tkv_json(USER, "ls", *arguments)}

    def test_readable_keys(self):
        """Only readable keys are counted, and a permitted prefix is shown even if it is empty."""
        self.assertEqual(self.counts(), {"empty/": 0, "one": 1, "t/": 8})
        self.assertEqual(self.counts("t"), {"a/": 2, "c/": 6})
        self.assertEqual(self.tkv_json(USER, "tree")["keys"], 9)

    def test_counted_by_the_server(self):
        """Without sizes, the server counts the rest of a large branch, but only within the permitted range."""
        self.patch(rangereader, "_LARGEST_PAGE", 1)
        self.assertEqual(self.counts("--no-sizes"), {"empty/": 0, "one": 1, "t/": 8})

    def test_nothing_readable(self):
        """A directory without any readable key is an error that names it."""
        self.assertIn("'t/b/'", str(self.assertRaises(PermissionDeniedError, self.counts, "t/b")))
