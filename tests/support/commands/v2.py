"""``twistedkvctl v2``."""

import json
from typing import Any

from tests.support.clients.v2 import V2Client, V2Request, form
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess

_KEYS = {
    "/a/b": "value=1",
    "/a/umlaut": "value=%C3%A4",
    "/empty": "value=",
    "/escaped": "value=%EF%BF%BD%5Cufffd",  # U+FFFD itself, and text that looks like its escape sequence
}


class V2Scenarios:
    """v2 export, v2 import and v2 delete."""

    kind: type[ServerProcess]

    def start_with_v2(self, options: tuple[str, ...] = ("--enable-v2",), plaintext: bool = True) -> None:
        (self.server,) = self.start(self.kind, options=options, plaintext=plaintext)
        self.v2 = V2Client(self.server)
        self.addCleanup(self.v2.close)

    def set(self, path: str, body: str = "value=v") -> None:
        """Set a v2 key."""
        answer = self.v2.ask(form("PUT", f"/v2/keys{path}".encode(), body.encode()))
        self.assertIn(answer.status, (200, 201), answer.body)

    def node(self, path: str) -> dict[str, Any] | None:
        """A v2 key or directory; None if it does not exist."""
        answer = self.v2.ask(V2Request("GET", f"/v2/keys{path}".encode()))
        return None if answer.status == 404 else json.loads(answer.body)["node"]

    def v3_keys(self, prefix: str = "") -> dict[str, str]:
        """The v3 keys with a prefix."""
        return {each["key"]: each["value"] for each in json.loads(self.tkv("export", prefix))}

    def test_export_and_import(self) -> None:
        """v2 keys become v3 keys with the same names and values, and the other way round."""
        self.start_with_v2(plaintext=False)
        for path, body in _KEYS.items():
            self.set(path, body)
        said = self.run_command("v2", "export", "--prefix=/old/", status=1).stdout
        self.assertIn("+ /old/a/b  1\n", said)
        self.assertIn("4 keys: 4 new, 0 changed, 0 unchanged.\nNothing was changed. Add --yes", said)
        self.assertEqual(self.v3_keys(), {})
        self.tkv("v2", "export", "--prefix=/old/", "--yes")
        copied = {"/a/b": "1", "/a/umlaut": "ä", "/empty": "", "/escaped": "\ufffd\\ufffd"}
        self.assertEqual(self.v3_keys("/old"), {f"/old{path}": value for path, value in copied.items()})
        self.set("/a/b", "value=2")
        self.assertIn(
            "~ /old/a/b\n    - 1\n    + 2\n4 keys: 0 new, 1 changed, 3 unchanged.",
            self.run_command("v2", "export", "--prefix=/old", status=1).stdout,
        )
        self.assertIn("Deleted all data", self.tkv("v2", "delete", "--yes"))
        self.assertEqual((self.node("/") or {}).get("nodes"), None)
        self.tkv("v2", "import", "--prefix=/old", "--yes")
        self.assertEqual({path: (self.node(path) or {}).get("value") for path in copied}, copied)
        self.assertIn("4 keys: 0 new, 0 changed, 4 unchanged.", self.tkv("v2", "import", "--prefix=/old"))

    def post(self, path: str, body: str) -> None:
        """Add a numbered v2 key to a directory."""
        answer = self.v2.ask(form("POST", f"/v2/keys{path}".encode(), body.encode()))
        self.assertEqual(answer.status, 201, answer.body)

    def test_import_of_queues(self) -> None:
        """Imported keys and directories keep their numbers, and new ones sort after them."""
        self.start_with_v2()
        jobs = [f"/a/jobs/{number:020}" for number in (20, 300)]
        batch, other = f"/batches/{900:020}", f"/ids/{2**63:020}"
        self.put_all(dict.fromkeys([*jobs, f"{batch}/job", other], "old"))
        self.tkv("v2", "import", "--yes")
        for number in range(30):
            self.post("/a/jobs", f"value={number}")
        self.post("/batches", "dir=true")
        found = sorted((node["key"], node["value"]) for node in self.node("/a/jobs")["nodes"])
        self.assertEqual([key for key, _ in found[:2]], jobs)
        self.assertEqual([value for _, value in found], ["old", "old", *map(str, range(30))])
        self.assertEqual(min(node["key"] for node in self.node("/batches")["nodes"]), batch)
        self.assertEqual({node["key"] for node in self.node("/?hidden=true")["nodes"]}, {"/a", "/batches", "/ids"})

    def test_queue_that_the_index_cannot_reach(self) -> None:
        """The import is refused, and writes no key, unless the user says that it is no queue."""
        self.start_with_v2()
        self.put_all({f"/jobs/{10**9:020}": "old", "/other": "v"})
        self.assertIn("/jobs/", self.refusal("v2", "import", "--yes"))
        self.assertIsNone(self.node("/?hidden=true").get("nodes"))
        self.tkv("v2", "import", "--yes", "--keep-index")
        self.assertEqual(self.node(f"/jobs/{10**9:020}")["value"], "old")

    def test_keys_that_expire(self) -> None:
        """A TTL becomes a lease with the remaining time, and the other way round. Keys expire with their directory."""
        self.start_with_v2()
        self.set("/key", "value=v&ttl=500")
        self.set("/directory", "dir=true&ttl=300")
        self.set("/directory/later", "value=v&ttl=900")
        self.set("/directory/never")
        self.tkv("v2", "export", "--yes")
        pairs = {each["key"]: each.get("lease") for each in json.loads(self.tkv("export"))}
        self.assertEqual(len(set(pairs.values())), 2)
        self.assertEqual(pairs["/directory/later"], pairs["/directory/never"])
        for path, ttl_s in (("/key", 500), ("/directory/never", 300)):
            remaining_s = self.tkv_json("lease", "timetolive", f"{pairs[path]:x}")["ttl"]
            self.assertTrue(ttl_s - 60 < remaining_s <= ttl_s + 2, remaining_s)
        self.assertIn("3 keys: 0 new, 0 changed, 3 unchanged", self.tkv("v2", "export"))
        self.assertIn("gets a new lease", self.tkv("v2", "export", "--prefix=/other", "--dry-run"))
        self.tkv("v2", "delete", "--yes")
        self.tkv("v2", "import", "--yes")
        for path, ttl_s in (("/key", 500), ("/directory/later", 300)):
            self.assertTrue(ttl_s - 60 < (self.node(path) or {}).get("ttl", 0) <= ttl_s + 4, path)

    def test_import_over_a_key_that_expires(self) -> None:
        """A v2 key with a TTL is only replaced on request, and keeps its TTL."""
        self.start_with_v2()
        self.set("/lock", "value=theirs&ttl=500")
        self.put_all({"/lock": "ours"})
        self.assertIn("--live-leases", self.run_command("v2", "import", "--yes", status=1).stdout)
        self.tkv("v2", "import", "--yes", "--without-leases")
        self.assertEqual(self.node("/lock")["value"], "theirs")
        self.tkv("v2", "import", "--yes", "--live-leases")
        self.assertEqual(self.node("/lock")["value"], "ours")
        self.assertIn("ttl", self.node("/lock"))

    def test_import_of_a_broken_value(self) -> None:
        """A v2 value that would no longer be JSON gets a warning."""
        self.start_with_v2()
        self.set("/limits", "value=[1]")
        self.put_all({"/limits": "[1"})
        self.assertRegex(self.run_command("v2", "import", "--dry-run").stderr, "/limits: .*JSON")

    def test_hidden_keys(self) -> None:
        """twistedkv lists hidden keys on request. Those of etcd have to be named."""
        self.start_with_v2()
        self.set("/_hidden/a")
        self.set("/shown/_b")
        said = self.tkv("v2", "export", "--yes")
        is_etcd = self.kind is EtcdProcess
        self.assertEqual("does not list hidden keys" in said, is_etcd)
        if is_etcd:
            self.assertEqual(self.v3_keys(), {})
            self.tkv("v2", "export", "/_hidden", "--yes")
            self.tkv("v2", "export", "shown/_b", "--yes")
        self.assertEqual(self.v3_keys(), {"/_hidden/a": "v", "/shown/_b": "v"})
        if is_etcd:
            self.tkv("v2", "delete", "/_hidden", "--yes")
        self.tkv("v2", "delete", "--yes")
        self.assertIsNone(self.node("/_hidden/a"))

    def test_what_cannot_be_copied(self) -> None:
        """Keys that the other API cannot have are named and counted, and the rest is copied."""
        self.start_with_v2()
        self.set("/directory", "dir=true")
        self.set("/binary", "value=%ff")
        self.set("/%ff/key")
        self.set("/%fe")
        self.set("/large", f"value={'x' * 3_000_000}")
        self.set("/taken/key")
        self.set("/ok")
        done = self.run_command("v2", "export", "--yes", status=1)
        for line in (
            "Exported 2 keys: 2 new, 0 changed, 0 unchanged.",
            "Skipped 1 key (empty directory): /directory",
            "Skipped 2 keys (not UTF-8): /binary, /\ufffd",
            "Skipped 1 key (directory that is not UTF-8, with all its keys): /\ufffd",
        ):
            self.assertIn(f"{line}\n", done.stdout)
        self.assertIn("Skipped /large: its value is too large for the server\n", done.stderr)

        self.put_all({"/a//b": "x", "/a/../b": "x", "/a/": "x", "plain": "x", "/bytes": b"\xff", "/taken": "x"})
        self.put_all({"/ok/below": "x", "/new": "x"})
        done = self.run_command("v2", "import", "--yes", status=1)
        for line in (
            "Imported 1 key: 1 new, 0 changed, 1 unchanged.",
            "Skipped 4 keys (not a path such as /a/b): /a/, /a/../b, /a//b, plain",
            "Skipped 1 key (not UTF-8): /bytes",
            "Skipped 2 keys (its directory is a key, too): /ok/below, /taken/key",
            "Skipped 1 key (a v2 key is in the way): /taken",
        ):
            self.assertIn(f"{line}\n", done.stdout, done.stderr)

    def test_users_of_the_v2_api(self) -> None:
        """With authentication, the v2 API wants one of its own users. delete removes them last."""
        self.start_with_v2()
        self.set("/key")
        user = b'{"user":"root","password":"secret"}'
        self.assertEqual(self.v2.ask(V2Request("PUT", b"/v2/auth/users/root", user)).status, 201)
        self.assertEqual(self.v2.ask(V2Request("PUT", b"/v2/auth/enable", b"")).status, 200)
        role = b'{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}'
        root = ("Authorization", "Basic cm9vdDpzZWNyZXQ=")
        self.assertEqual(self.v2.ask(V2Request("PUT", b"/v2/auth/roles/guest", role, (root,))).status, 200)
        self.assertIn("add --user", self.refusal("v2", "export", "--yes"))
        self.assertIn("1 new", self.tkv("v2", "export", "--yes", "--user=root:secret"))
        said = self.tkv("v2", "delete", "--yes", "--user=root:secret")
        self.assertIn("keys: 1, users: 1, roles: 1", said)
        self.assertIsNone(self.node("/key"))
        self.assertEqual(json.loads(self.v2.ask(V2Request("GET", b"/v2/auth/users")).body), {"users": None})
