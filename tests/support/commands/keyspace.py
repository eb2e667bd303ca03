"""Commands that work on many keys."""

import shlex
import sys

from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.pb.rpc_pb2 import CompactionRequest

KEYS = {
    "/config/size": "3",
    "/config/theme": "dark",
    "/registry/pods/a/1": "x",
    "/registry/pods/a/2": "xx",
    "/registry/pods/b/1": "xxx",
    "plain": "text",
}


class KeySpaceScenarios:
    """ls, tree, export, import, history, diff, revert and edit."""

    kind: type[ServerProcess]

    def test_levels(self) -> None:
        """ls lists one level and tree several. Both count the keys below each name, with or without reading values."""
        (self.server,) = self.start(self.kind, plaintext=True)
        self.put_all(KEYS)
        self.assertEqual(
            self.tkv("ls"),
            "NAME        KEYS  SIZE\n/config/       2  30 B\n/registry/     3  60 B\nplain          1   9 B\n",
        )
        self.assertEqual(self.tkv("ls", "/registry", "--no-sizes"), "NAME   KEYS\npods/     3\n")
        self.assertEqual(self.tkv("ls", "/nothing"), "")
        self.assertEqual(
            self.tkv("tree", "/registry", "--depth=2", "--no-sizes"),
            "/registry/  3 keys\n└── pods/  3 keys\n    ├── a/  2 keys\n    └── b/  1 key\n",
        )
        self.assertEqual(self.tkv_json("ls", "/config")[1], {"name": "theme", "keys": 1, "size": 17})

    def test_export_and_import(self) -> None:
        """Exported keys can be imported into another cluster. Before changing anything, import lists the changes."""
        (self.server,) = self.start(self.kind, plaintext=True)
        self.put_all({**KEYS, "binary": b"\xff\0"})
        everything = self.tkv("export")
        for name in ("all.json", "all.yaml"):
            self.tkv("export", "-o", name)
            self.assertIn(" 0 new, 0 changed, 7 unchanged", self.tkv("import", name))
        self.put_all({"/config/theme": "light"})
        self.tkv("del", "plain")
        said = self.run_command("import", "all.yaml", status=1).stdout
        self.assertIn(
            "~ /config/theme\n    - light\n    + dark\n+ plain  text\n7 keys: 1 new, 1 changed, 5 unchanged.", said
        )
        self.assertIn("Nothing was changed", said)
        self.tkv("import", "--yes", stdin=everything)
        self.assertEqual(self.tkv("export"), everything)
        self.tkv("import", "all.json", "--yes", "--from=/config/", "--to=/new/")
        self.assertEqual(self.tkv("get", "/new/size"), "/new/size\n3\n")

    def test_history(self) -> None:
        """history shows all revisions that are still available, including those of deleted keys."""
        (self.server,) = self.start(self.kind, plaintext=True)
        self.put_all({"a": "1"})
        self.put_all({"a": "2", "b": "x"})
        self.tkv("del", "a")
        expected = [("1", False), ("2", False), (None, True)]
        found = self.tkv_json("history", "a")
        self.assertEqual([(each.get("value"), "deleted" in each) for each in found], expected)
        client = self.client(self.server)
        client.call(CompactionRequest(revision=found[1]["revision"], physical=True))
        done = self.run_command("history", "a", "--diff")
        self.assertRegex(done.stderr, f"^Revisions before {found[1]['revision']} .*have been compacted.\n$")
        older, newer = (each["revision"] for each in found[1:])
        self.assertRegex(done.stdout, rf"^revision {newer} \(deleted\).*\n    - 2\nrevision {older}.*\n    \+ 2\n$")
        self.assertIn(f"is left is {found[1]['revision']}", self.refusal("get", "a", "--rev=2"))

    def test_unchanged_since_the_compaction(self) -> None:
        """After a compaction, an unchanged key has one revision left, and a key that was deleted before has none."""
        (self.server,) = self.start(self.kind, plaintext=True)
        self.put_all({"a": "1", "gone": "1"})
        self.tkv("del", "gone")
        self.put_all({"b": "1"})
        (revision,) = (each["revision"] for each in self.tkv_json("history", "b"))
        for later in ("c", "d"):  # nothing, or another key, has changed since the compaction
            self.tkv("compact", str(revision))
            self.assertEqual([each["value"] for each in self.tkv_json("history", "a")], ["1"])
            self.assertEqual(self.tkv_json("history", "gone"), [])
            self.put_all({later: "1"})
            revision += 1

    def test_diff(self) -> None:
        """diff compares two clusters, files or revisions, and its exit status says whether they are equal."""
        servers = self.start(TwistedkvProcess, self.kind, plaintext=True)
        for self.server in servers:
            self.put_all(
                {"/a/only": "1", "/a/same": "2", "/a/text": "x\ny", "/b/same": "2", "/b/text": "x\nz", "/b/zero": "0"}
            )
        expected = "- only  1\n~ text\n      x\n    - y\n    + z\n+ zero  0\n"
        self.assertEqual(self.run_command("diff", "/a/", "/b/", status=1).stdout, expected)
        self.assertEqual(self.tkv("diff", "/a/", "--with", servers[0].endpoint), "")
        revision = self.tkv_json("history", "/b/zero")[0]["revision"]
        self.put_all({"/a/same": "3"})
        said = self.run_command("diff", "/a/", f"--rev={revision}", "--names-only", status=1).stdout
        self.assertEqual(said, "~ same\n")
        self.assertIn("future revision", self.refusal("diff", "/a/", "--rev=1000", status=2))

    def test_revert(self) -> None:
        """revert restores the values of a revision in one transaction, or in several if there are many keys."""
        (self.server,) = self.start(self.kind, plaintext=True)
        self.put_all({"/a/1": "old", "/a/2": "old"})
        (revision,) = (each["revision"] for each in self.tkv_json("history", "/a/2"))
        self.put_all({"/a/2": "new", "/a/3": "new"})
        self.tkv("del", "/a/1")
        self.assertIn(
            "3 keys would change",
            self.run_command("revert", "--prefix", "/a/", f"--to={revision}", status=1).stdout,
        )
        self.assertIn("Reverted 3 keys", self.tkv("revert", "--prefix", "/a/", f"--to={revision}", "--yes"))
        self.assertEqual(self.tkv("get", "--prefix", "/a/"), "/a/1\nold\n/a/2\nold\n")
        self.put_all({f"/a/{number}": "new" for number in range(129)})
        self.assertIn("2 transactions", self.tkv("revert", "--prefix", "/a/", f"--to={revision}", "--yes"))
        self.assertEqual(self.tkv("get", "--prefix", "/a/"), "/a/1\nold\n/a/2\nold\n")

    def edit(self, script: str, *arguments: str, status: int = 0) -> str:
        """Run ``edit`` with a shell script as the editor, which gets the file's name in $1."""
        self.path("editor").write_text(f"#!/bin/sh\n{script}\n")
        self.path("editor").chmod(0o700)
        done = self.run_command("edit", *arguments, status=status, EDITOR=str(self.path("editor")), VISUAL="")
        return done.stdout + done.stderr

    def test_lease_ends_while_editing(self) -> None:
        """edit does not bring back an expired key as a permanent one, and says why."""
        (self.server,) = self.start(self.kind, plaintext=True)
        lease = self.tkv("lease", "grant", "600").split()[1]
        self.tkv("put", "a", "1", f"--lease={lease}")
        revoke = f"{shlex.quote(sys.executable)} -m twistedkv.cli lease revoke {lease}"
        self.assertIn("never expire", self.edit(f"echo 2 > $1; {revoke}", "a", status=1))
        self.assertEqual(self.tkv("get", "a"), "")

    def test_editing(self) -> None:
        """edit saves the value only if it was changed, and without the newline that editors add."""
        (self.server,) = self.start(self.kind, plaintext=True)
        self.assertIn("Saved as revision", self.edit("echo new > $1", "a"))
        self.assertEqual(self.tkv("export", "a"), '[\n{"key": "a", "value": "new"}\n]\n')
        self.assertEqual(self.edit("echo >> $1", "a"), "No changes.\n")
        self.put_all({"a": '{"x":[1]}'})
        self.assertIn("Saved", self.edit('grep -q "^  .x.: .$" $1 && echo "{}" > $1', "a", "--json"))
        self.assertEqual(self.tkv("get", "a"), "a\n{}\n")
        self.edit('echo "[ 1.10, 1e3 ]" > $1', "a", "--json")
        self.assertEqual(self.tkv("get", "a"), "a\n[1.10,1e3]\n")
        self.assertEqual(self.edit("true", "new", "--json"), "No changes.\n")
        self.assertIn("failed with status 3", self.edit("exit 3", "a", status=1))
