"""Keys through Consul's API. tests/system/cli/test_consul_keys.py compares them with Consul."""

from itertools import product

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from tests.support.discovery.keysagent import KeysCase
from tests.support.members.services import ServingMember, methods_for_keys
from twistedkv.agent.http.consul.keys import exposed, mirror, table
from twistedkv.agent.http.consul.resource import MAX_BODY_BYTES
from twistedkv.client.kv.txn import Key
from twistedkv.errors import PermissionDeniedError
from twistedkv.keyspace.consulkeys import LOCKS
from twistedkv.pb.methods import LEASE_GRANT, RANGE
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, TxnRequest


class ReadTests(KeysCase):
    def test_key_has_the_revisions_of_the_cluster(self):
        created, modified = self.put("c/a", "1"), self.put("c/a", b"\xff")
        self.put("c/ab", "")
        response = self.ask("c/a")
        fields = {"LockIndex": 0, "Key": "c/a", "Flags": 0, "CreateIndex": created, "ModifyIndex": modified}
        self.assertEqual((response.json, response.index), ([fields | {"Value": "/w=="}], modified))
        self.assertIsNone(self.ask("c/ab").json[0]["Value"])

    def test_raw_value_cannot_become_a_web_page(self):
        self.put("c/a", "<script>")
        response = self.ask("c/a?raw&pretty")
        fields = [response.fields[name] for name in ("content-type", "content-security-policy")]
        self.assertEqual((response.body, fields), (b"<script>", ["text/plain", "sandbox"]))

    def test_missing_keys_have_the_header_fields_of_a_blocking_route(self):
        for target in ("c/a", "c/a?raw", "c/?recurse", "c/?keys", "?recurse"):
            response = self.ask(target)
            self.assertEqual((response.status, response.body), (404, b""), target)
            self.assertLessEqual({"x-consul-index", "x-consul-knownleader", "x-consul-lastcontact"}, {*response.fields})
        self.assertEqual(self.ask("?keys").json, [])

    def test_lists(self):
        for key in ("c/a", "c/a/1", "c/a/2", "c/ab", "c/b"):
            self.put(key, key)
        self.assertEqual(self.values("c/a/?recurse=false"), {"c/a/1": b"c/a/1", "c/a/2": b"c/a/2"})
        self.assertEqual(self.ask("c/a?keys").json, ["c/a", "c/a/1", "c/a/2", "c/ab"])
        self.assertEqual(self.ask("c/?keys&separator=/").json, ["c/a", "c/a/", "c/ab", "c/b"])

    def test_earlier_states_of_a_list_are_not_kept(self):
        for value in (b"1", b"2", b"3"):
            self.put("c/a", value)
            self.assertEqual(self.values("c/?recurse"), {"c/a": value})
        self.assertEqual(self.site.consul._keys._cached.cache_info().currsize, 1)

    def test_key_that_is_not_utf_8(self):
        self.write("c/%ff")
        self.assertEqual((self.ask("c/%ff?raw").body, self.ask("c/?keys").json), (b"v", ["c/\ufffd"]))

    def test_read_waits_for_a_mirror_that_lags(self):
        self.put("c/a", "1")
        self.put("c/b", "1")
        before = self.ask("c/?recurse").index
        mirror, held = self.keys.mirrors[0], []
        self.patch(mirror._watch, "_on_events", held.append)
        self.delete("c/a")
        reading = self.send("kv/c/?keys")
        self.assertEqual((self.answered(reading), self.ask("c/?keys&stale").json), ([False], ["c/a", "c/b"]))
        self.assertEqual((self.ask("c/b?raw").body, self.get("kv/c/a?stale&raw").body), (b"1", b"1"))
        mirror._apply(*held)
        self.assertEqual(self.finish(reading).json, ["c/b"])
        self.assertGreater(self.received(reading).index, before)

    def test_requests_wait_for_the_start(self):
        self.put("c/a", "1")
        self.stop()
        self.create()
        self.assertEqual(self.ask("c/a?stale").status, 503)
        reading = self.send("kv/c/a?raw")
        self.start()
        self.assertEqual(self.finish(reading).body, b"1")

    def test_only_stale_reads_succeed_during_an_outage(self):
        self.put("c/a", "1")
        self.cluster.advance(0.1)
        self.cluster.stop(1)
        self.cluster.advance(5)
        for target in ("c/a?raw&stale", "c/a?raw&index=1", "c/a?raw&index=999"):
            response = self.ask(target)
            self.assertEqual((response.body, response.fields["x-consul-knownleader"]), (b"1", "false"))
        for target in ("c/a", "c/missing", "c/a?consistent&index=1", "c/a?max_stale=1s"):
            self.assertEqual(self.ask(target).status, 500, target)
        self.assertEqual(self.ask("c/a", "PUT").status, 500)


class LargeFolderTests(KeysCase):
    def setUp(self):
        super().setUp()
        self.patch(table, "MAX_SCANNED_KEYS", 2)
        self.change(TxnRequest(success=[Key(f"c/big/{number}").put("1") for number in range(100)]))
        self.cluster.advance(0.1)
        self.mirror = self.keys.mirrors[0]

    def names(self):
        """List the folder without letting a timeout pass."""
        reading = self.send("kv/c/?keys&separator=/")
        self.assertEqual(self.answered(reading), [True])
        return self.received(reading).json

    def count_visits(self):
        visited, irange = [], self.mirror.table.stored.irange
        self.patch(self.mirror.table.stored, "irange", lambda *ends: (visited.append(n) or n for n in irange(*ends)))
        return visited

    def test_list_does_not_visit_the_keys_of_a_subfolder(self):
        visited = self.count_visits()
        for change in (
            lambda: None,
            lambda: self.put("elsewhere", "1"),
            lambda: self.write(f"c/big/1?flags=7&acquire={self.session()}"),
            lambda: self.delete("c/big/2"),
        ):
            change()
            self.put("elsewhere", "2")
            self.assertEqual(self.names(), ["c/big/"])
        self.assertLess(len(visited), 50)

    def test_any_separator(self):
        keys = ["d/" + "".join(letters) for length in range(4) for letters in product("ab-", repeat=length)]
        self.change(TxnRequest(success=[Key(key).put("1") for key in keys]))
        for prefix, separator in product(("d", "d/", "d/a"), ("/", "-", "a", "aa", "/a", "x")):
            rests = [key.removeprefix(prefix) for key in keys if key.startswith(prefix)]
            expected = sorted({prefix + "".join(rest.partition(separator)[:2]) for rest in rests})
            self.assertEqual(self.ask(f"{prefix}?keys&separator={separator}").json, expected)

    def test_reads_wait_for_a_watch_of_values_that_lags(self):
        """The event for the flags of another key arrives, which says nothing about the values."""
        lag = self.patch(self.mirror._watch._watchers[0], "_receive", lambda response: None)
        self.put("c/new", "1")
        self.write("c/big/1?flags=7")
        reads = [self.send(f"kv/{target}") for target in ("c/?keys&separator=/", "c/new?keys")]
        self.cluster.advance(2)
        self.assertEqual(self.answered(*reads), [False, False])
        lag.restore()
        self.cluster.disconnect(1)
        self.assertEqual([self.finish(each).json for each in reads], [["c/big/", "c/new"], ["c/new"]])

    def test_only_one_list_waits_for_a_server_that_reports_no_progress(self):
        silence = self.patch(self.mirror._watch, "request_progress", lambda: None)
        self.put("elsewhere", "1")
        self.assertEqual((self.ask("c/?keys&separator=/").json, self.names()), (["c/big/"], ["c/big/"]))
        silence.restore()
        self.names()
        visited = self.count_visits()
        self.put("elsewhere", "2")
        self.names()
        self.assertLess(len(visited), 50)


class WriteTests(KeysCase):
    def test_same_value_makes_no_revision(self):
        for value in (b"v", b""):
            self.write("c/a", value)
            revision = self.stored("c/a").mod_revision
            self.assertEqual([self.write("c/a", value), self.write(f"c/a?cas={revision}", value)], [True, True])
            self.assertEqual((self.stored("c/a").mod_revision, self.stored("c/a").value), (revision, value))

    def test_same_value_detaches_a_lease(self):
        self.put("c/a", "v", self.call(LEASE_GRANT, LeaseGrantRequest(TTL=60)).ID)
        self.write("c/a")
        self.assertEqual(self.stored("c/a").lease, 0)

    def test_put_with_cas(self):
        self.assertEqual([self.write(f"c/a?cas={cas}") for cas in (1, 0, 0, 2**64 - 1)], [False, True, False, False])
        cas = self.ask("c/a").index
        self.assertEqual([self.write(f"c/a?cas={cas}", value) for value in (b"2", b"3")], [True, False])
        self.assertEqual(self.stored("c/a").value, b"2")

    def test_delete_with_cas(self):
        revision = self.put("c/a", "1")
        results = [self.ask(f"c/a?cas={cas}", "DELETE").json for cas in (0, revision + 1, revision, revision)]
        self.assertEqual((results, self.stored("c/a")), ([False, False, True, True], None))

    def test_value_beyond_the_limit_is_not_stored(self):
        self.assertEqual(self.ask("c/a", "PUT", body=bytes(MAX_BODY_BYTES + 1)).status, 413)
        self.assertIsNone(self.stored("c/a"))

    def test_rejected_requests_change_nothing(self):
        revision = self.put("c/a", "1")
        for status, method, target in [
            *((400, "PUT", f"c/a?{each}") for each in ("acquire=s&cas=1", f"flags={2**64}", "flags=", "cas=", "cas=x")),
            *((500, "PUT", f"c/a?{each}") for each in ("acquire=s", "acquire=", "release=")),
            *((400, method, "") for method in ("GET", "PUT", "DELETE")),
            (400, "DELETE", f"c/a?recurse&cas={revision}"),
            (405, "POST", "c/a"),
            (500, "PUT", "c/a?dc=other"),
            (301, "DELETE", "c//?recurse"),
        ]:
            self.assertEqual(self.ask(target, method).status, status, target)
        self.assertEqual(self.stored("c/a").mod_revision, revision)
        self.assertTrue(self.write("c/a?flags=0"))

    def test_repeated_slashes_are_redirected(self):
        self.assertEqual(self.ask("/c//a%20b?raw").fields["location"], "/v1/kv/c/a%20b?raw")


class AccessTests(KeysCase):
    def test_keys_outside_the_prefixes_are_forbidden(self):
        for key in ("c", "cx", "e/a"):
            revision = self.put(key, "secret")
            statuses = [self.ask(key, method).status for method in ("GET", "PUT", "DELETE")]
            self.assertEqual((statuses, self.stored(key).mod_revision), ([403] * 3, revision))
        self.assertEqual([self.ask("e/?recurse", method).status for method in ("GET", "DELETE")], [403, 403])
        self.assertIn("/v1/kv/c", self.said[0])

    def test_wider_prefix_selects_only_exposed_keys(self):
        keys = ("c", "c/a", "c/nested/a", "c0", "d/a")
        for key in keys:
            self.put(key, "1")
        self.assertEqual(list(self.values("?recurse")), ["c/a", "c/nested/a", "d/a"])
        self.assertEqual(self.ask("?keys&separator=/").json, ["c/", "d/"])
        self.ask("c?recurse", "DELETE")
        self.assertEqual([key for key in keys if self.stored(key)], ["c", "c0", "d/a"])
        self.ask("?recurse", "DELETE")
        self.assertEqual([key for key in keys if self.stored(key)], ["c", "c0"])

    def test_token_guards_reads_and_writes(self):
        self.restart("secret")
        self.put("c/a", "1")
        for method in ("GET", "HEAD", "PUT", "DELETE"):
            self.assertEqual([self.ask(each, method).status for each in ("c/a", "c/a?token=wrong")], [403, 403])
            self.assertEqual(self.ask("c/a", method, field="X-Consul-Token: secret").status, 200)
        self.assertEqual(self.get("catalog/services").status, 200)

    def test_permission_for_flags_needs_no_restart(self):
        self.patch(mirror, "say", self.said.append)
        self.stop()
        self.create()
        unary = self.keys.channel.unary

        def call(method, request, *arguments):
            if method is RANGE and request.key.startswith(LOCKS):
                raise PermissionDeniedError
            return unary(method, request, *arguments)

        denial = self.patch(self.keys.channel, "unary", call)
        self.start()
        self.cluster.advance(31)
        self.assertEqual(self.ask("c/a?flags=7", "PUT").status, 403)
        denial.restore()
        self.cluster.advance(31)
        self.assertEqual((self.write("c/a?flags=7"), self.entry("c/a")["Flags"]), (True, 7))

    def test_web_pages_are_rejected(self):
        self.assertEqual(self.ask("c/a", "PUT", field="Origin: https://example.org").status, 403)
        self.assertIsNone(self.stored("c/a"))


class BlockingTests(KeysCase):
    def test_write_wakes_only_its_own_queries(self):
        self.put("c/a/1", "1")
        own = [self.block(each) for each in ("c/a/1?raw", "c/a/?recurse", "c/a/?recurse", "c/a?keys", "?recurse")]
        others = [self.block(each) for each in ("c/a/?raw", "c/a/12?recurse", "c/b/?recurse", "d/?keys")]
        self.put("elsewhere", "1")
        self.assertEqual(self.answered(*own), [False] * 5)
        revision = self.put("c/a/1", "2")
        self.assertEqual(self.answered(*own, *others), [True] * 5 + [False] * 4)
        self.assertEqual({self.received(each).index for each in own}, {revision})
        self.assertEqual(self.received(own[0]).body, b"2")

    def test_index_rises_with_a_deletion_but_not_with_changes_elsewhere(self):
        for key in ("c/a/1", "c/a/2", "c/b"):
            self.put(key, "1")
        indexes = [self.ask("c/a/?recurse").index]
        for key in ("c/a/1", "c/b", "c/a/2"):
            self.delete(key)
            self.put("c/other", key)
            indexes.append(self.ask("c/a/?recurse").index)
        self.assertTrue(
            indexes[0] < indexes[1] == indexes[2] < indexes[3] < self.stored("c/other").mod_revision, indexes
        )

    def test_index_of_an_unused_prefix_rises_with_writes_elsewhere_but_wakes_nobody(self):
        """The index of an unused prefix rises with writes elsewhere, but its blocking queries keep waiting.

        Otherwise, each empty folder would delay Spring's refresh by 55 seconds.
        """
        index = self.ask("c/a/?recurse").index
        waiting = self.block("c/a/?recurse")
        revision = self.put("c/b", "1")
        self.assertEqual(self.answered(waiting), [False])
        self.assertEqual(self.get(f"kv/c/a/?recurse&index={index}").index, revision)
        self.cluster.advance(65)
        self.assertEqual(self.received(waiting).index, index)

    def test_missing_key_waits_for_its_creation_and_deletion(self):
        waiting = self.block("c/a?raw")
        self.put("c/a", "1")
        self.assertEqual(self.finish(waiting).body, b"1")
        waiting = self.block("c/a?raw")
        self.delete("c/a")
        self.assertEqual(self.finish(waiting).status, 404)
        self.block("c/a?raw", self.received(waiting).index)

    def test_deletion_between_two_queries_is_not_missed(self):
        revision = self.put("c/a", "1")
        self.delete("c/a")
        self.cluster.advance(0.1)
        self.assertEqual(self.get(f"kv/c/a?index={revision}").status, 404)

    def test_transaction_appears_as_a_whole(self):
        waiting = self.block("c/?keys")
        self.change(TxnRequest(success=[Key("c/a").put("1"), Key("c/b").put("1")]))
        self.assertEqual(self.received(waiting).json, ["c/a", "c/b"])

    def test_timeout_returns_the_index_of_the_client(self):
        """A query that times out returns the client's index, because another agent's index can be higher."""
        indexes = [self.ask("c/?recurse").index, self.put("elsewhere", "1")]
        waiting = [self.block("c/?recurse", index) for index in indexes]
        self.cluster.advance(65)
        self.assertEqual([self.received(each).index for each in waiting], indexes)

    def test_index_that_the_cluster_has_not_reached_is_answered_at_once(self):
        revision = self.put("c/a", "1")
        self.assertEqual({self.ask(f"c/?recurse&index={each}").index for each in (-1, revision + 1)}, {revision})

    def test_deletion_while_the_agent_is_down_is_not_missed(self):
        self.put("c/a", "1")
        self.put("c/b", "1")
        index = self.ask("c/?keys").index
        self.stop()
        self.delete("c/a")
        self.restart()
        self.assertEqual(self.ask(f"c/?keys&index={index}").json, ["c/b"])

    def test_reading_all_keys_again_wakes_only_the_queries_of_changed_ones(self):
        """A mirror does that after a compaction."""
        self.put("c/a/1", "1")
        self.put("c/b/1", "1")
        waiting = [self.block("c/a/?recurse"), self.block("c/b/?recurse")]
        mirror = self.keys.mirrors[0]
        self.run_now(mirror._stop())
        self.delete("c/a/1")
        mirror._failure = None
        mirror._start(False)
        self.assertEqual(self.answered(*waiting), [True, False])

    def test_index_beyond_the_limit_displaces_one_without_queries(self):
        self.patch(exposed, "MAX_INDEXES", 2)
        waiting = self.block("c/a/?recurse")
        self.block("c/b/?recurse")
        self.connection.connectionLost(Failure(ConnectionDone()))
        self.ask("c/c/?recurse")
        self.assertEqual([each.key for each in self.keys._indexes], [b"c/a/", b"c/c/"])
        self.put("c/a/1", "1")
        self.assertEqual(self.answered(waiting), [True])

    def test_queries_wait_when_they_alternate_between_agents(self):
        self.put("c/a/1", "1")
        sites, earlier = [self.site], (self.sessions, *self.keys.mirrors)
        self.put("elsewhere", "1")
        self.create()
        self.start()
        sites.append(self.site)
        for target, key in (("c/a/1?", "c/a/1"), ("c/b?", "c/b"), ("c/a/?keys", "c/a/2"), ("c/e/?keys", "c/e/1")):
            index, waiting = 0, []
            for self.site in sites:
                index = self.ask(f"{target}&index={index}&wait=100ms").index
            for self.site in sites:
                waiting.append(self.block(target, index))
            revision = self.put(key, "2")
            self.assertEqual([self.finish(each).index for each in waiting], [revision] * 2)
        for task in earlier:
            self.run_now(task.__aexit__())


class RestoredKeysTests(KeysCase):
    def setUp(self):
        super().setUp()
        self.put("c/a", "saved")
        self.put("elsewhere", "1")
        self.index = self.put("c/a", "lost")
        self.cluster.advance(0.1)

    def restore(self, *later_keys):
        """Return to the first write. Other keys are written before the agent is connected again."""
        self.member.stop()
        self.member = self.cluster.member = ServingMember(clock=self.cluster.reactor)
        self.cluster.methods = {method.path: method for method in methods_for_keys(self.member.member)}
        self.cluster.disconnect(1)
        self.put("c/a", "saved")
        for key in later_keys:
            self.put(key, "new")
        self.cluster.advance(3)

    def test_indexes_return_to_the_revision_of_the_cluster(self):
        waiting = self.block("c/?recurse")
        self.restore()
        self.assertEqual(self.received(waiting).index, self.stored("c/a").mod_revision)

    def test_index_that_recurs_has_the_new_keys(self):
        self.ask("c/?recurse")
        self.restore("elsewhere")
        self.assertEqual((self.put("c/a", "new"), self.values("c/?recurse")), (self.index, {"c/a": b"new"}))

    def test_cluster_has_reached_the_old_revision_again(self):
        for later_keys, expected in (
            (("x", "c/a"), {"c/a": b"new"}),
            (("x", "x", "x"), {"c/a": b"saved"}),
            (("c/b", "x", "x", "x"), {"c/a": b"saved", "c/b": b"new"}),
        ):
            self.restore(*later_keys)
            self.assertEqual(self.values("c/?recurse&stale"), expected)

    def test_index_of_an_undone_write_is_answered_at_once(self):
        self.restore("x", "x", "x")
        self.assertEqual(self.get(f"kv/c/a?raw&index={self.index}").body, b"saved")
        self.restart()
        self.assertEqual(self.get(f"kv/c/a?raw&index={self.index}").body, b"saved")

    def test_keys_are_not_read_again_after_an_ordinary_outage(self):
        before = self.keys.mirrors[0].table
        self.cluster.disconnect(1)
        self.write("c/b?flags=7")
        self.cluster.advance(3)
        self.assertIs(self.keys.mirrors[0].table, before)
