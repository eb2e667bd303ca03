"""What the page's requests for changes plan, preview and do."""

import json
from base64 import b64decode

from tests.unit.console.streams import StreamCase, encoded
from twistedkv.client import methods
from twistedkv.console.sessions import ReadOnlyError
from twistedkv.errors import Code, RPCError
from twistedkv.pb import rpc_pb2 as pb


def names_of(rows):
    return [b64decode(each["name"]).decode() for each in rows]


def omitted_in(line):
    return {each["reason"]: [b64decode(name).decode() for name in each["names"]] for each in line["omitted"]}


def file_of(content, target, source=""):
    return {"name": "keys.json", "content": json.dumps(content), "from": source, "to": target}


class PlanTests(StreamCase):
    def grant(self, lease):
        self.ask(methods.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=1000))

    def test_revert_undo_redo(self):
        """A preview changes nothing, its plan does what it has counted, and each undo names what it takes back."""
        old = {f"a/{number}": "old" for number in range(300)}
        sides = {"prefix": "a/", "otherPrefix": "a/", "otherRevision": self.write(old)}
        self.write(dict.fromkeys(list(old)[:200]) | {"a/299": "new", "a/later": "new"})
        new = self.data()
        plan = self.preview("restore", **sides)
        self.assertEqual([plan[each] for each in ("created", "changed", "deleted", "transactions")], [200, 1, 1, 2])
        self.assertEqual(self.data(), new)
        made = self.last("apply", plan=plan["plan"])
        for undone, expected in enumerate((old, new, old)):
            self.assertEqual(self.data(), expected)
            facts = [made[each] for each in ("kind", "undone", "place", "state", "done")]
            self.assertEqual(facts, ["revert", undone, encoded("a/"), "done", 202])
            made = self.last("undo", job=made["job"])

    def test_nothing_unseen(self):
        """Keys that were written after the preview are neither overwritten nor deleted."""
        past = self.write({"a/1": "1", "a/3": "1"})
        self.write({"a/1": "2"})
        plans = [
            self.preview("restore", prefix="a/", otherPrefix="a/", otherRevision=past),
            self.preview("delete-level", prefix="a/"),
            self.preview("import", **file_of({"2": "file"}, "a/")),
        ]
        self.write({"a/1": "theirs", "a/2": "theirs"})
        for plan in plans:
            made = self.last("apply", plan=plan["plan"])
            self.assertEqual((made["state"], made["done"]), ("stopped", 0))
            self.assertRegex(made["problem"], "a/[12]")
        self.assertEqual(self.data(), {"a/1": "theirs", "a/2": "theirs", "a/3": "1"})

    def test_filter(self):
        """A filter chooses the keys that the table shows: by name without the folder, and by either value."""
        past = self.write({"red/1": "RED", "red/2": "x", "red/3": "x", "red/reds": "x", "red/4": "Straße"})
        self.write({"red/1": "y", "red/2": "red", "red/3": "y", "red/reds": None, "red/4": "y"})
        for text, expected in (("red", ["1", "2", "reds"]), ("STRASSE 4", ["4"]), ("blue", [])):
            sides = {"prefix": "red/", "otherPrefix": "red/", "otherRevision": past, "filter": text}
            self.assertEqual(
                names_of(self.last("table", limit=9, order="name", isDescending=False, **sides)["rows"]), expected
            )
            self.assertEqual(
                names_of(self.preview("restore", **sides)["changes"]), [f"red/{each}" for each in expected]
            )

    def test_copy_across(self):
        """A copy from another folder deletes only keys that are named. No names mean no keys."""
        self.write({"s/both": "s", "s/new": "s", "p/both": "p", "p/own": "p"})
        sides = {"prefix": "p/", "otherPrefix": "s/", "otherRevision": 0}
        self.assertEqual(self.last("restore", names=[], **sides)["done"], 0)
        self.assertEqual(self.last("restore", **sides)["done"], 2)
        self.assertEqual(self.data()["p/own"], "p")
        self.last("restore", names=[encoded("own")], **sides)
        self.assertEqual(self.data(), dict.fromkeys(["p/both", "p/new", "s/both", "s/new"], "s"))

    def test_bring_back(self):
        """Only keys that are missing come back, and the page sees the progress of reading them."""
        old = {f"a/{number}": "old" for number in range(2100)}
        past = self.write(old)
        self.last("delete-level", prefix="a/")
        self.write({"a/1": "theirs", "a/new": "theirs"})
        lines = self.lines("bring-back", prefix="a/", revision=past)
        self.assertEqual(lines[0], {"done": 2000, "of": 2100, "isReading": True})
        self.assertEqual(self.data(), old | {"a/1": "theirs", "a/new": "theirs"})

    def test_bring_back_one_deletion(self):
        """Keys that were deleted after the deletion's last revision stay deleted."""
        past = self.write(dict.fromkeys(["a/0", "a/1", "a/2", "a/3", "a/4", "a/5"], "old"))
        last = self.write(dict.fromkeys(["a/1", "a/3", "a/5"]))
        self.write(dict.fromkeys(["a/0", "a/4"]))
        self.last("bring-back", prefix="a/", revision=past, lastRevision=last)
        self.assertEqual(list(self.data()), ["a/1", "a/2", "a/3", "a/5"])

    def test_leases(self):
        """The preview says what happens to each lease, and names the keys that are left out for theirs."""
        self.grant(7)
        self.grant(8)
        self.write({"a/ended": "1"}, lease=8)
        past = self.write({"a/back": "1", "a/kept": "1"}, lease=7)
        self.write({"a/back": None, "a/kept": "2", "a/lock": "2"}, lease=7)
        self.ask(methods.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=8))
        sides = {"prefix": "a/", "otherPrefix": "a/", "otherRevision": past}
        left_out = {"live-lease": ["a/back", "a/kept", "a/lock"], "had-lease": ["a/ended"]}
        self.assertEqual(omitted_in(self.preview("restore", **sides)), left_out)
        plan = self.preview("restore", liveLeases=True, endedLeases=True, **sides)
        self.assertEqual([each["lease"] for each in plan["changes"]], ["gets", "loses", "keeps", "had"])
        self.last("apply", plan=plan["plan"])
        self.assertEqual(self.data("lease"), {"a/back": 7, "a/ended": 0, "a/kept": 7})

    def test_undo_leaves_later_changes(self):
        """A renamed key stays if its old name is in use again, and the undo names both."""
        self.write({"a/1": "one", "a/2": "two"})
        made = self.last("copy", **{"from": "a/", "to": "b/"}, isLevel=True, moves=True)
        self.write({"a/1": "theirs"})
        self.assertEqual(omitted_in(self.last("undo", job=made["job"])), {"changed-since": ["a/1", "b/1"]})
        self.assertEqual(self.data(), {"a/1": "theirs", "b/1": "one", "a/2": "two"})

    def test_stopped_rename_counts_keys(self):
        """Each key counts once, although it has two names."""
        self.write({f"a/{number:03}": "1" for number in range(150)})
        plan = self.preview("copy", **{"from": "a/", "to": "b/"}, isLevel=True, moves=True)
        self.write({"a/149": "theirs"})
        made = self.last("apply", plan=plan["plan"])
        moved = sum(key.startswith("b/") for key in self.data())
        self.assertEqual((made["state"], made["done"], made["of"]), ("stopped", moved, 150))
        self.assertIn(f"{moved} of 150", made["problem"])
        self.assertEqual(self.last("undo", job=made["job"])["done"], moved)

    def test_kind_of_a_copy_that_deletes(self):
        """The kind says what has happened to the keys, and the undo keeps it."""
        self.write({"s/new": "s", "p/one": "p", "p/two": "p"})
        sides = {"prefix": "p/", "otherPrefix": "s/", "otherRevision": 0}
        for names, kind in ((["new"], "copy"), (["one"], "delete"), (["new", "two"], "update")):
            made = self.last("restore", names=[*map(encoded, names)], **sides)
            self.assertEqual((made["kind"], self.last("undo", job=made["job"])["kind"]), (kind, kind))

    def test_edits(self):
        """Only null deletes a key, and a key that is not as the page has seen it stops all edits."""
        seen = str(self.write({"a": "1", "b": "1"}))
        edits = [{"name": encoded("a"), "value": "", "seen": seen}, {"name": encoded("b"), "value": None}]
        for wrong in ({"name": encoded("c")}, {"name": "", "value": ""}, edits[1] | {"seen": "0"}, "b"):
            self.assertRaises(RPCError, self.last, "edit", edits=[edits[0], wrong])
        self.assertEqual(self.data(), {"a": "1", "b": "1"})
        self.assertEqual(self.last("edit", edits=edits)["kind"], "save")
        self.assertEqual(self.data(), {"a": ""})

    def test_diff(self):
        """A preview has the changed lines, and flags secrets and broken JSON. Large values are compared in a thread."""
        lines = json.dumps(list(range(5000)), indent=1)
        self.write({"large": lines, "url": "postgres://app:hunter2@db/app"})
        edits = [
            {"name": encoded(key), "value": encoded(value)} for key, value in (("large", lines + "x"), ("url", ""))
        ]
        self.threads.is_held, got = True, []
        running = self.open("edit", got.append, edits=edits, isPreview=True)
        self.cluster.advance(1)
        self.assertNoResult(running)
        self.threads.is_held = False
        self.threads.run_next()
        self.wait(running)
        large, url = got[-1]["changes"]
        self.assertEqual(["".join(each["pieces"]) for each in large["lines"] if each["mark"] == "added"], ["]x"])
        self.assertEqual([(each["isSecret"], bool(each["warning"])) for each in (large, url)], [(0, 1), (1, 0)])

    def test_pauses(self):
        """The formats of large values are not all checked in one turn of the reactor."""
        value = "name: " + "x" * 50_000
        self.write(dict.fromkeys("abc", value))
        edits = [{"name": encoded(key), "value": encoded(value + "y")} for key in "abc"]
        running = self.open("edit", lambda line: None, edits=edits, isPreview=True)
        for _ in edits:
            self.assertNoResult(running)
            self.cluster.advance(0.005)
        self.wait(running)

    def test_compaction(self):
        """After a compaction, the error has the oldest revision that is left, and mentions backups."""
        past = self.write({"a/1": "1"})
        made = self.last("delete-level", prefix="a/")
        oldest = max(self.write({"b": str(number)}) for number in range(20))
        self.ask(methods.COMPACT, pb.CompactionRequest(revision=oldest))
        for stream, parameters in (
            ("restore", {"prefix": "a/", "otherPrefix": "a/", "otherRevision": past}),
            ("bring-back", {"prefix": "", "revision": past}),
            ("bring-back", {"prefix": "a/", "revision": past, "names": [encoded("1")]}),
            ("undo", {"job": made["job"]}),
        ):
            error = self.assertRaises(RPCError, self.preview, stream, **parameters)
            self.assertRegex(error.text, rf"revision {oldest}\b.*backup")

    def test_read_only(self):
        """A read-only console refuses all that changes keys, or prepares a change."""
        self.session.is_read_only = True
        for stream in ("restore", "bring-back", "import", "copy", "delete-level", "edit", "undo", "apply", "job"):
            self.assertRaises(ReadOnlyError, self.preview, stream)


class ImportTests(StreamCase):
    def test_names(self):
        """A key is the destination plus the name in the file, even if the name begins like the destination."""
        self.last("import", **file_of({"db": {"host": "x"}}, "db/"), nested="keys")
        self.last("import", **file_of({"/b/x": "1", "/c/x": "2"}, "a/", source="/b/"))
        self.assertEqual(self.data(), {"db/db/host": "x", "a/x": "1"})

    def test_format_and_encoding(self):
        file = {"name": "a.txt", "content": "a = '~{3G~}'", "from": "", "to": ""}
        self.last("import", **file, format="ini", encoding="hz")
        self.assertEqual(self.data(), {"a": "城"})

    def test_keys_that_the_file_lacks_are_kept(self):
        """Stored keys that the file lacks are kept, and the preview names them."""
        self.last("import", **file_of({"l/0": "ann", "l/1": "eve"}, "app/"))
        (warning,) = self.preview("import", **file_of({"l/0": "ann"}, "app/"))["warnings"]
        self.assertIn("app/l/1", warning["text"])

    def test_export_and_import(self):
        """A folder's export, imported without a destination, restores it."""
        pairs = {f"/a/{number}": str(number) for number in range(1100)} | {"/a/a/x": "deep", "/a/": "itself"}
        self.write(pairs)
        text = "".join(each["text"] for each in self.lines("export", prefix="/a/"))
        self.write({"/a/1": None, "/a/a/x": "changed"})
        plan = self.preview("import", **file_of(json.loads(text), ""))
        self.assertEqual([plan[each] for each in ("created", "changed", "same")], [1, 1, 1100])
        self.last("apply", plan=plan["plan"])
        self.assertEqual(self.data(), pairs)

    def test_refused(self):
        """Nothing is imported if a key has two values, a folder or an option is invalid, or the file is damaged."""
        for file in (
            file_of({"a/x": "1", "a": {"x": "2"}}, "") | {"nested": "keys"},
            file_of({"x/y": "1", "x/": "2"}, "", source="x/"),
            file_of({"host": "1"}, "staging"),
            file_of({"x/a": "1", "xy/a": "2"}, "b/", source="x"),
            file_of({"a": "1"}, "") | {"format": "xml"},
            file_of({"a": "1"}, "") | {"encoding": "hex"},
            file_of({}, "") | {"content": '[{"key": "a", "value": "1"}, {'},
        ):
            self.assertEqual(self.assertRaises(RPCError, self.last, "import", **file).code, Code.INVALID_ARGUMENT)
        self.assertEqual(self.data(), {})

    def test_abandoned(self):
        """Imports that pages abandon are not parsed further, and never occupy more than two threads."""
        self.threads.is_held = True
        for _ in range(5):
            running = self.open("import", self.fail, **file_of(dict.fromkeys(range(1500), ""), "a/"))
            running.cancel()
            self.failureResultOf(running)
        self.assertEqual((len(self.threads.held), self.session.resources.plans.used_bytes), (2, 0))
        self.threads.run_next()
        self.threads.run_next()
        self.assertEqual(self.threads.held, [])
        self.threads.is_held = False
        self.last("import", **file_of({"x": "1"}, ""))
        self.assertEqual(self.data(), {"x": "1"})
