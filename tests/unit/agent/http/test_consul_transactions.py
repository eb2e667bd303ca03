"""Flags and transactions of Consul's API. tests/system/cli/test_consul_locks.py compares them with Consul."""

import json
from pathlib import Path
from random import Random

from tests.support.discovery.keysagent import KeysCase, operation
from tests.support.selection import slow
from twistedkv.agent.http.consul.keys.operations import UNCOMMITTED, Draft, parse_operations
from twistedkv.agent.http.consul.keys.table import KeyTable, StoredKey
from twistedkv.agent.http.consul.resource import MAX_BODY_BYTES
from twistedkv.cli.keyspace import transfer
from twistedkv.client.kv.txn import Key
from twistedkv.pb.methods import LEASE_REVOKE, RANGE, TXN
from twistedkv.pb.rpc_pb2 import LeaseRevokeRequest, RangeRequest, TxnRequest


class FlagsTests(KeysCase):
    commands = (transfer,)

    def test_value_stays_a_plain_key(self):
        self.write(f"c/a?flags={2**64 - 1}", b"1")
        self.assertEqual((self.entry("c/a")["Flags"], self.stored("c/a").value), (2**64 - 1, b"1"))
        self.put("c/a", "2")
        self.restart()
        self.assertEqual((self.entry("c/a")["Flags"], self.values("?recurse")), (2**64 - 1, {"c/a": b"2"}))

    def test_no_key_is_left_behind(self):
        for target, method, left in (("c/a", "PUT", ["c/a"]), ("c/a", "DELETE", []), ("c?recurse", "DELETE", [])):
            self.write("c/a?flags=7")
            self.assertEqual((self.ask(target, method).json, self.stored_keys()), (True, left))

    def test_blocking_query_gets_the_value_with_its_flags(self):
        waiting = self.block("c/a?stale")
        self.write("c/a?flags=7")
        self.assertEqual(self.finish(waiting).json[0]["Flags"], 7)

    def test_revert_restores_flags_but_no_lock(self):
        session = self.session()
        self.write(f"c/lock?acquire={session}&flags=7")
        self.write("c/a", b"1")
        earlier = self.entry("c/a")["ModifyIndex"]
        self.write("c/a?flags=8", b"1")
        self.ask("c/lock", "DELETE")
        self.tkv("revert", "--prefix", "c/", f"--to={earlier}", "--yes")
        self.assertEqual(
            [(each["Flags"], "Session" in each) for each in self.ask("c/?recurse").json], [(0, False), (7, False)]
        )
        self.assertTrue(self.write(f"c/lock?acquire={self.session()}"))

    def test_import_and_revert_of_everything_keep_the_lock_delay(self):
        earlier, session = self.put("c/a", "1"), self.session()
        self.write(f"c/a?acquire={session}&flags=7")
        path = Path(self.mktemp())
        path.write_text(json.dumps([{"key": "c/a", "flags": 8, "value": "MjU="}]))
        self.tkv("import", str(path), "--yes")
        self.assertEqual((self.entry("c/a")["Flags"], self.entry("c/a")["LockIndex"]), (8, 1))
        self.tkv("revert", "--prefix", "c", "--partial-name", f"--to={earlier}", "--yes")
        self.finish(self.begin_put(f"session/destroy/{session}"))
        self.assertEqual((self.entry("c/a")["Flags"], self.write(f"c/a?acquire={self.session()}")), (0, False))

    def test_undo_of_an_import_keeps_later_flags(self):
        for name in "abc":
            self.write(f"c/{name}?flags=1", b"1")
        path = Path(self.mktemp())
        path.write_text(json.dumps([{"key": f"c/{name}", "flags": 2, "value": "MjU="} for name in "ab"]))
        said = self.run_command("import", str(path), "--yes").stderr
        self.write("c/b?flags=3", b"25")
        self.write("c/c?flags=3", b"1")
        self.tkv("revert", "--yes", *said.partition("tkv revert ")[2].split())
        self.assertEqual([each["Flags"] for each in self.ask("c/?recurse").json], [1, 3, 3])

    def test_import(self):
        """The flags are outside the file's folder, which must neither hide other keys there nor upset --prune."""
        path = Path(self.mktemp())
        path.write_text(json.dumps([{"key": f"old/{name}", "flags": 7, "value": "MjU="} for name in "ab"]))
        self.put("c/other", "1")
        self.put("consul/agents/n1/a", "1")
        arguments = ("import", str(path), "--from=old/", "--to=c/", "--yes")
        result = self.run_command(*arguments)
        self.assertEqual(("c/other" in result.stderr, "consul/" in result.stderr), (True, False))
        self.assertRegex(result.stdout + result.stderr, r"tkv revert .*--prefix c/")
        self.tkv(*arguments, "--prune")
        self.assertEqual({each["Key"]: each["Flags"] for each in self.ask("c/?recurse").json}, {"c/a": 7, "c/b": 7})


class TransactionTests(KeysCase):
    def interfere(self, *changes):
        """Make one of these changes before each of the agent's next writes."""
        pending, unary = list(changes), self.keys.channel.unary

        def call(method, request, *arguments):
            if method is TXN and pending:
                self.call(TXN, TxnRequest(success=[pending.pop(0)]))
            return unary(method, request, *arguments)

        self.patch(self.keys.channel, "unary", call)
        return pending

    def test_changes_have_one_revision(self):
        before = self.put("c/old", "1")
        operations = operation("set", "c/a", Flags=1), operation("cas", "d/b"), operation("delete", "c/old")
        results = self.transact(*operations).json["Results"]
        self.assertEqual([each["KV"]["ModifyIndex"] for each in results], [before + 1] * 2)
        self.assertEqual((self.stored("c/old"), self.put("c/next", "1")), (None, before + 2))

    def test_failure_names_each_operation_and_writes_nothing(self):
        response = self.transact(operation("set", "c/a"), operation("get", "c/b"), operation("cas", "c/a"))
        failed = [each["OpIndex"] for each in json.loads(response.body)["Errors"]]
        self.assertEqual((response.status, failed, self.stored_keys()), (409, [1, 2], []))

    def test_concurrent_change_of_a_checked_key_is_noticed(self):
        index = self.put("c/a", "1")
        for check, change in (
            (operation("check-index", "c/a", Index=index), Key("c/a").put("2")),
            (operation("get", "c/a"), Key("c/a").delete()),
            (operation("check-not-exists", "c/a"), Key("c/a").put("3")),
        ):
            self.interfere(change)
            self.assertEqual((self.transact(check, operation("set", "c/b")).status, self.stored("c/b")), (409, None))

    def test_unchanged_value_is_written_after_a_concurrent_change(self):
        self.put("c/a", "v")
        self.interfere(Key("c/a").put("other"))
        self.transact(operation("set", "c/a"), operation("set", "c/b"))
        self.assertEqual(self.stored("c/a").value, b"v")

    def test_writers_of_one_key_do_not_repeat_their_attempts(self):
        self.write("c/a?flags=7", b"0")
        pending = self.interfere(Key("c/a").put("1"), Key("c/a").put("2"))
        self.assertEqual((self.write("c/a?flags=7"), len(pending)), (True, 1))

    def test_trees_are_read_and_deleted_as_of_the_commit(self):
        for key in ("c/t/1", "c/t/2"):
            self.put(key, "1")
        self.interfere(Key("c/t/1").delete())
        results = self.transact(operation("get-tree", "c/t/"), operation("delete", "c/t/2")).json["Results"]
        self.assertEqual([each["KV"]["Key"] for each in results], ["c/t/2"])
        self.put("c/t/1", "1")
        self.interfere(Key("c/t/3").put("1"))
        self.transact(operation("delete-tree", "c/t/"))
        self.assertEqual(self.stored_keys(), [])

    def test_largest_transactions_of_consul_fit(self):
        keys = [f"c/{number:03}" for number in range(64)]
        results = self.transact(*(operation("set", key, Flags=1) for key in keys)).json["Results"]
        index = results[0]["KV"]["ModifyIndex"]
        self.assertEqual(self.transact(*(operation("cas", key, Index=index) for key in keys)).status, 200)
        self.assertEqual(len(self.transact(*(operation("get", key) for key in keys * 2)).json["Results"]), 128)
        session = self.session()
        self.write(f"d/lock?acquire={session}")
        writes = [operation("set", key, b"2", Flags=2) for key in keys[1:]]
        self.assertEqual(self.transact(operation("check-session", "d/lock", Session=session), *writes).status, 200)
        for number in range(300):
            self.put(f"c/old/{number}", "1")
        self.assertEqual(self.transact(operation("delete-tree", "c/"), *writes).status, 200)
        self.assertEqual(self.ask("c/?keys").json, keys[1:])

    def test_conflict_in_any_part_of_a_large_transaction_writes_nothing(self):
        operations = [operation("cas", f"c/{number}", Flags=1) for number in range(100)]
        for key in ("c/0", "c/50", "c/99"):
            self.interfere(Key(key).put("1"))
            self.assertEqual((self.transact(*operations).status, self.stored_keys()), (409, [key]))
            self.delete(key)

    def test_session_ends_before_a_large_transaction_commits(self):
        session, unary = self.session(), self.keys.channel.unary

        def call(method, *arguments):
            if method is TXN:
                self.call(LEASE_REVOKE, LeaseRevokeRequest(ID=self.stored(f"consul/sessions/{session}").lease))
            return unary(method, *arguments)

        self.patch(self.keys.channel, "unary", call)
        response = self.transact(*(operation("lock", f"c/{number}", Session=session) for number in range(64)))
        self.assertEqual((response.status, self.stored_keys()), (409, []))

    def everything(self):
        response = self.call(RANGE, RangeRequest(key=b"\0", range_end=b"\0"))
        return KeyTable((pair.key, StoredKey.of(pair)) for pair in response.kvs), response.header.revision

    @slow
    def test_any_64_operations_commit_in_one_revision(self):
        """The store ends up like a table in memory to which the operations are applied."""
        random, sessions = Random(1), [self.session(Behavior=each) for each in ("release", "delete") * 32]
        verbs = ["set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree", "get", "get-tree"]
        verbs += ["get-or-empty", "check-index", "check-session", "check-not-exists"]
        for _ in range(60):
            (table, revision), operations = self.everything(), []
            mix = [random.choice(("lock", "set")), *random.sample(verbs, random.choice((0, 1, 3, 13))) * 3]
            while len(operations) < 64:
                key = f"{random.choice('cd')}/{random.randrange(100)}"
                entry, session = table.entry(key.encode()), table.holder(key.encode()) or random.choice(sessions)
                fields = {"Flags": random.randrange(3), "Index": max(entry.mod_revision, 0) if entry else 0}
                candidate = operation(random.choice(mix), key, random.randbytes(1), Session=session, **fields)
                draft = Draft(table, parse_operations(json.dumps([candidate]).encode()), lambda prefix: [prefix])
                if not draft.errors:
                    table = draft.table
                    operations.append(candidate)
            self.assertEqual(self.transact(*operations).status, 200, mix)
            found, committed = self.everything()
            self.assertEqual((list(found.stored), committed), (list(table.stored), revision + 1))
            for name, (value, _, modified, lease) in table.stored.items():
                expected = (value, 0, committed if modified == UNCOMMITTED else modified, lease)
                self.assertEqual(found.stored[name]._replace(create_revision=0), expected)

    def test_refusals_write_nothing(self):
        first = operation("set", "c/a")
        for status, others in (
            (403, [operation("get", "other")]),
            (400, [{"Node": {"Verb": "get", "Node": {"Node": "n1"}}}]),
            (400, [operation("set", "c/b", Value="!")]),
            (400, [operation("set", "c/b", Flags=-1)]),
            (400, [operation("set", "c/b", Namespace="a")]),
            (413, [first] * 128),
        ):
            self.assertEqual((self.transact(first, *others).status, self.stored_keys()), (status, []), others[0])

    def test_large_body_has_the_words_that_opentofu_expects(self):
        response = self.transact(operation("set", "c/a", bytes(MAX_BODY_BYTES)))
        self.assertEqual((response.status, b"too large" in response.body), (413, True))
