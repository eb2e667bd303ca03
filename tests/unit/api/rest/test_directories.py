"""Directories: entries, pages, entity tags and deletion."""

from urllib.parse import quote

from tests.support.members.rest import Response, RestCase
from twistedkv.api.rest import directories
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.mvcc.index import KeyIndex


def names(page: Response) -> list[str]:
    listing = page.json
    return sorted([each["key"] for each in listing["keys"]] + [each["prefix"] for each in listing["folders"]])


def following(page: Response) -> str:
    return page.headers.get("link", "").removeprefix("<").removesuffix('>; rel="next"')


class DirectoryTests(RestCase):
    def write(self, *keys: str, value: bytes = b"v") -> None:
        for key in keys:
            self.member.begin("Put", pb.PutRequest(key=key.encode(), value=value))
        self.member.turn()

    def test_entries(self) -> None:
        """A folder ends at the first slash after the prefix, even if its name is empty."""
        self.write("/x/y", "a", "a/", "a//b", "a/b", "a/b/c", "a/b/d/e", "a/b0", "a0")
        self.assertEqual(names(self.get("/kv/")), ["/", "a", "a/", "a0"])
        self.assertEqual(names(self.get("/kv//")), ["/x/"])
        self.assertEqual(names(self.get("/kv/a/")), ["a/", "a//", "a/b", "a/b/", "a/b0"])
        self.assertEqual(names(self.get("/kv/a/?prefix=b")), ["a/b", "a/b/", "a/b0"])
        self.assertEqual(names(self.get("/kv/a/b/?recursive")), ["a/b/c", "a/b/d/e"])
        self.assertEqual(self.get("/kv/none/").json, {"keys": [], "folders": [], "more": False})

    def test_bytes(self) -> None:
        """Only what is not UTF-8 is in Base64, under another name."""
        self.put("/kv/%FF", "ä\n".encode())
        self.put("/kv/%FF/a")
        self.put("/kv/b", b"\xfe")
        keys = [
            {"key": "b", "value_base64": "/g==", "mod_revision": 4, "create_revision": 4, "version": 1},
            {"key_base64": "/w==", "value": "ä\n", "mod_revision": 2, "create_revision": 2, "version": 1},
        ]
        self.assertEqual(self.get("/kv/").json, {"keys": keys, "folders": [{"prefix_base64": "/y8="}], "more": False})

    def test_pages_have_one_revision(self) -> None:
        """The pages list each entry once while everything is deleted, whatever the name of the directory."""
        for prefix in ("d/", "../", "a b&c/", "no-slash"):
            entries = [f"{prefix}{name}" for name in ("a", "a/", "a0", "ab", "b/", "c +&")]
            self.write(*entries, f"{prefix}a/1", f"{prefix}a/2", f"{prefix}a/3/4")
            page = self.get(f"/kv/?prefix={quote(prefix)}&limit=1")
            self.http("DELETE", "/kv/?recursive")
            found = names(page)
            while page.json["more"]:
                self.assertNotIn("/../", following(page))
                page = self.get(following(page))
                found += names(page)
            self.assertEqual((found, following(page)), (entries, ""))

    def test_page_after_a_compaction(self) -> None:
        self.write("a", "b")
        page = self.get("/kv/?limit=1")
        self.write("c")
        self.member.answer("Compact", pb.CompactionRequest(revision=4))
        self.assert_problem(self.get(following(page)), 410, "compacted")

    def test_large_values_end_a_page(self) -> None:
        """A long key does not make the link long."""
        self.patch(directories, "PAGE_BYTES", 1000)
        self.write("a", "b", "c" * 20_000, value=bytes(600))
        page = self.get("/kv/")
        self.assertEqual((names(page), following(page)), (["a", "b"], "/kv/?rev=4&start=c"))

    def test_folders_are_not_read(self) -> None:
        """The keys that are looked at do not grow with the size of the folders."""
        self.write(*(f"{folder}/{number}" for folder in "abc" for number in range(300)))
        looked_at = []
        span = KeyIndex.span

        def counted(*arguments):
            chunks = span(*arguments)
            looked_at.extend(key for chunk in chunks for key in chunk.keys)
            return chunks

        self.patch(KeyIndex, "span", counted)
        self.assertEqual(names(self.get("/kv/")), ["a/", "b/", "c/"])
        self.assertLess(len(looked_at), 10)

    def test_tag_changes_only_with_keys_below(self) -> None:
        """A directory's entity tag changes with each key below the directory, and with no other key."""
        self.write("a/1", "a/2", "a/b/1")
        tags = [self.get("/kv/a/?limit=1").etag]
        for method, key in (("PUT", "a/2"), ("DELETE", "a/1"), ("PUT", "a/1"), ("PUT", "a/b/1"), ("DELETE", "a/b/1")):
            self.write("a", "a0")
            self.assertEqual(self.get("/kv/a/?limit=1", f"If-None-Match: {tags[-1]}").status, 304)
            self.http(method, f"/kv/{key}")
            tags.append(self.get("/kv/a/?limit=1").etag)
        self.assertEqual(len(set(tags)), len(tags))

    def test_delete(self) -> None:
        """With If-Match, only the keys that the client has seen are deleted."""
        self.write("a", "a/1", "a/b/1", "a0")
        condition = f"If-Match: {self.get('/kv/a/').etag}"
        deleting = self.connect()
        self.member.begin("Put", pb.PutRequest(key=b"a/2"))  # applied after the check, and before the deletion
        self.assert_problem(deleting.send("DELETE", "/kv/a/?recursive", condition), 412, "precondition-failed")
        refused = self.http("DELETE", "/kv/a/?recursive", condition)
        self.assertEqual(refused.status, 412)
        self.assertEqual(self.http("DELETE", "/kv/a/?recursive", f"If-Match: {refused.etag}").json, {"deleted": 3})
        self.assertEqual(names(self.get("/kv/?recursive")), ["a", "a0"])


class MissingSlashTests(RestCase):
    def warns(self, prefix: str, *keys: str) -> bool:
        """Whether the deletion of a prefix gives a warning. A transaction must agree."""
        body = b'{"then": [{"op": "delete", "prefix": "%b"}]}' % prefix.encode()
        found = set()
        for method, target in (("DELETE", f"/kv/?recursive&prefix={prefix}"), ("POST", "/txn")):
            for key in keys:
                self.put(f"/kv/{key}")
            found.add("warning" in self.http(method, target, body=body).json)
        self.assertEqual(len(found), 1)
        return found.pop()

    def test_warning(self) -> None:
        self.assertTrue(self.warns("shop", "shop/a", "shop-eu/a"))
        self.assertTrue(self.warns("shop", "shop/a", "shopping"))
        self.assertTrue(self.warns("shop", "shop-eu/a"))
        self.assertFalse(self.warns("shop", "shop", "shop/a"))
        self.assertFalse(self.warns("job", "job1", "job2"))
        self.assertFalse(self.warns("shop-", "shop-eu/a", "shop-us/a"))
        self.assertFalse(self.warns("shop/", "shop/a", "shop-eu/a"))
