"""Sessions and locks of Consul's API. tests/system/cli/test_consul_locks.py compares them with Consul."""

import json
from pathlib import Path

from tests.support.discovery.keysagent import KeysCase, operation
from tests.support.members.services import ServingMember, methods_for_keys
from tests.support.selection import slow
from twistedkv.agent.http.consul.keys.table import KeyOrPrefix
from twistedkv.agent.http.consul.sessions import boot, store
from twistedkv.pb.methods import LEASE_GRANT, LEASE_LEASES, LEASE_REVOKE, PUT
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, PutRequest


class SessionsCase(KeysCase):
    def exists(self, session):
        return self.stored(f"consul/sessions/{session}") is not None

    def renew(self, session):
        return self.finish(self.begin_put(f"session/renew/{session}")).status

    def destroy(self, session):
        self.assertIs(self.finish(self.begin_put(f"session/destroy/{session}")).json, True)

    def expire(self, session):
        """End a session without the help of an agent."""
        self.call(LEASE_REVOKE, LeaseRevokeRequest(ID=self.stored(f"consul/sessions/{session}").lease))

    def acquire(self, session, key="c/a"):
        return self.write(f"{key}?acquire={session}&flags=7")

    def holder(self, key="c/a"):
        return self.entry(key).get("Session")

    def assert_ends_between(self, session, earliest_s, latest_s):
        self.cluster.advance(earliest_s)
        self.assertTrue(self.exists(session))
        self.cluster.advance(latest_s - earliest_s)
        self.assertFalse(self.exists(session))


class LifetimeTests(SessionsCase):
    def test_session_ends_after_twice_its_ttl(self):
        for fields, earliest_s, latest_s in (
            ({"ttl": "10s"}, 19.5, 22),
            ({"TTL": "20s", "Checks": []}, 39.5, 42),
            ({"TTL": "20s"}, 39.5, 52),
        ):
            session = self.session(**fields)
            self.cluster.advance(15)
            self.assertEqual(self.renew(session), 200)
            self.assert_ends_between(session, earliest_s, latest_s)
            self.assertEqual(self.renew(session), 404)

    def test_session_ends_with_its_machine_unless_it_has_no_check(self):
        without_ttl, long, unchecked = self.session(), self.session(TTL="1h"), self.session(NodeChecks=[])
        self.cluster.advance(61)
        self.stop()
        self.assert_ends_between(without_ttl, 20, 32)
        self.assertEqual((self.exists(long), self.exists(unchecked)), (False, True))

    def test_lock_holds_across_a_restart_of_the_agent(self):
        session = self.session()
        self.acquire(session)
        self.stop()
        self.cluster.advance(19)
        self.restart()
        self.cluster.advance(60)
        self.assertEqual((self.holder(), self.acquire(self.session())), (session, False))

    def test_sessions_of_other_nodes_are_not_renewed(self):
        session = self.session()
        self.stop()
        self.create()
        self.sessions.node = "n2"
        self.start()
        self.assert_ends_between(session, 20, 32)

    def test_renewals_resume_after_an_outage(self):
        session = self.session()
        self.cluster.stop(1)
        self.cluster.advance(10)
        self.assertEqual(self.renew(session), 500)
        self.cluster.advance(10)
        self.cluster.down.clear()
        self.cluster.advance(40)
        self.assertTrue(self.exists(session))

    def test_many_sessions_share_streams(self):
        sessions = [self.session() for _ in range(100)]
        self.expire(sessions[0])
        self.restart()
        streams, stream = [], self.keys.channel.stream
        self.patch(self.keys.channel, "stream", lambda *a, **k: streams.append(a) or stream(*a, **k))
        self.expire(sessions[1])
        self.cluster.advance(45)
        self.assertEqual([self.exists(each) for each in sessions], [False] * 2 + [True] * 98)
        self.assertEqual((len(self.sessions._kept), len(streams) < 250), (98, True))

    def test_destroyed_session_leaves_nothing(self):
        self.patch(store, "MAX_KEPT_SESSIONS", 1)
        for _ in range(2):
            session = self.session(TTL="1h")
            self.assertEqual(self.finish(self.begin_put("session/create")).status, 429)
            self.destroy(session)
        self.assertEqual((self.stored_keys(), list(self.call(LEASE_LEASES, LeaseLeasesRequest()).leases)), ([], []))

    def test_unsupported_sessions_are_refused(self):
        for fields in (
            {"Checks": ["serfHealth", "service:web"]},
            {"ServiceChecks": [{"ID": "service:web"}]},
            {"Node": "n2"},
            {"LockDelay": "-1s"},
            {"LockDelay": "9" * 400 + "h"},
            {"Name": "a" * 5000},
        ):
            self.assertEqual(
                (self.finish(self.begin_put("session/create", fields)).status, self.stored_keys()), (400, [])
            )

    def test_blocking_queries(self):
        first, second = self.session(), self.session()
        index = self.finish(self.send("session/list")).index
        waiting = [self.send(f"session/{path}?index={index}&wait=5s") for path in ("list", f"info/{first}")]
        self.put("c/a", "1")
        self.assertEqual(self.answered(*waiting), [False, False])
        self.destroy(second)
        self.assertEqual(self.answered(*waiting), [True, False])
        self.assertEqual([each["ID"] for each in self.received(waiting[0]).json], [first])
        self.assertEqual(self.finish(waiting[1]).index, index)
        self.assertEqual(self.finish(self.send(f"session/info/{second}?index={index}")).json, [])

    def test_index_is_valid_at_an_agent_that_started_later(self):
        session = self.session()
        for path in ("list", "node/n1", f"info/{session}"):
            index = self.finish(self.send(f"session/{path}")).index
            self.put("elsewhere", "1")
            self.restart()
            queries = [self.send(f"session/{path}?index={each}&wait=1s") for each in (index, index + 100)]
            self.assertEqual((self.answered(*queries), self.finish(queries[0]).index), ([False, True], index))

    def test_token_and_web_pages(self):
        self.restart("secret")
        for method, target in (("PUT", "session/create"), ("GET", "session/list"), ("PUT", "txn")):
            self.assertEqual(self.get(target, method=method).status, 403)
            self.assertEqual(self.get(f"{target}?token=secret", method=method, field="Origin: http://a").status, 403)


class SessionAdoptionTests(SessionsCase):
    def setUp(self):
        self.boot_file = Path(self.mktemp())
        self.boot_file.write_text("first")
        self.patch(boot, "_ID_FILE", self.boot_file)
        self.patch(store, "uptime_s", lambda: 1000)
        super().setUp()
        self.patch(store, "say", self.said.append)

    def return_after(self, away_s):
        self.stop()
        self.cluster.advance(away_s)
        self.restart()
        self.cluster.advance(0.1)

    def session_of_1_2(self):
        session = self.session()
        pair = self.stored(f"consul/sessions/{session}")
        fields = json.loads(pair.value)
        del fields["BootID"]
        self.call(PUT, PutRequest(key=pair.key, value=json.dumps(fields).encode(), lease=pair.lease))
        return session

    def test_reboot_ends_sessions_with_the_check_and_starts_the_lock_delay(self):
        sessions = [self.session(TTL=ttl) for ttl in ("", "15s", "1h")]
        unchecked = self.session(Checks=[])
        self.acquire(sessions[0])
        self.boot_file.write_text("second")
        self.return_after(1)
        self.cluster.advance(4)
        self.assertEqual(([self.renew(each) for each in sessions], self.acquire(unchecked)), ([404] * 3, False))
        self.cluster.advance(16)
        self.assertTrue(self.acquire(unchecked))

    @slow
    def test_limit_of_the_absence_does_not_depend_on_the_age_of_the_session(self):
        for age_s in (1.5, 8.5):
            for away_s in (19.9, 21.5):
                session = self.session()
                self.cluster.advance(age_s)
                self.return_after(away_s)
                self.assertEqual(self.exists(session), away_s < 20)

    def test_session_created_during_the_start_does_not_hide_the_absence(self):
        old = self.session()
        self.stop()
        self.cluster.advance(23)
        self.create()
        new = self.session()
        self.start()
        self.assertEqual((self.exists(old), self.exists(new)), (False, True))

    def test_long_pause_is_an_absence(self):
        session = self.session()
        self.cluster.advance(2.5)
        self.cluster.suspend_clients(23)
        self.cluster.advance(3)
        self.assertFalse(self.exists(session))

    def test_session_of_1_2_survives_the_upgrade_but_not_the_next_reboot(self):
        session = self.session_of_1_2()
        self.return_after(28)  # 1.2 may have renewed it 10 s before it stopped.
        self.assertTrue(self.exists(session))
        self.boot_file.write_text("second")
        self.return_after(5)
        self.assertFalse(self.exists(session))

    def test_uptime_replaces_a_missing_boot_id(self):
        session = self.session()
        self.boot_file.unlink()
        self.return_after(10)
        self.assertTrue(self.exists(session))
        self.patch(store, "uptime_s", lambda: 5)
        self.return_after(10)
        self.assertFalse(self.exists(session))

    def test_restore_does_not_revive_sessions_of_an_earlier_process(self):
        self.test_restore_does_not_revive_sessions(restarts=True)

    def test_restore_does_not_revive_sessions(self, restarts=False):
        sessions = [self.session(), self.session(), self.session(Checks=[])]
        backup = [self.stored(f"consul/sessions/{session}") for session in sessions]
        self.expire(sessions[1])
        self.destroy(sessions[2])
        self.cluster.advance(2)
        if restarts:
            self.restart()
        for _ in range(2):
            self.restore(backup)
        self.restart()
        self.assertEqual([self.exists(session) for session in sessions], [True, False, False])

    def test_restore_does_not_revive_a_destroyed_session_of_another_node(self):
        self.sessions.node = "n2"
        session = self.session(Checks=[])
        self.restart()
        backup = [self.stored(f"consul/sessions/{session}")]
        self.destroy(session)
        self.restore(backup)
        self.assertFalse(self.exists(session))

    def restore(self, backup):
        self.cluster.stop(1)
        self.member.stop()
        self.cluster.advance(3)
        self.member = self.cluster.member = ServingMember(clock=self.cluster.reactor)
        self.cluster.methods = {method.path: method for method in methods_for_keys(self.member.member)}
        channel = self.channel(2)
        for pair in backup:
            self.run_now(channel.unary(LEASE_GRANT, LeaseGrantRequest(ID=pair.lease, TTL=30)))
            for _ in range(3 if pair is backup[-1] else 1):  # The revision catches up before the agent reconnects.
                self.run_now(channel.unary(PUT, PutRequest(key=pair.key, value=pair.value, lease=pair.lease)))
        self.cluster.down.clear()
        self.cluster.advance(5)

    def test_node_has_capitals_and_is_found_without_them(self):
        self.sessions.node = "N1"
        session = self.session(Node="n1")
        self.restart()
        self.cluster.advance(store.NODE_LEASE_S + 1)
        for name in ("n1", "N1"):
            (found,) = self.finish(self.send(f"session/node/{name}")).json
            self.assertEqual((found["ID"], found["Node"]), (session, "N1"))

    def test_running_machine_with_the_same_name_keeps_its_sessions(self):
        session = self.session()
        self.boot_file.write_text("second")
        other = self.run_now(store.ClusterSessions(self.channel(), self.catalog, "n1").__aenter__())
        self.cluster.advance(35)
        self.run_now(other.__aexit__())
        self.assertTrue(self.exists(session))


class LockTests(SessionsCase):
    def test_one_of_many_contenders_wins(self):
        sessions = [self.session() for _ in range(10)]
        attempts = [self.begin_put(f"kv/c/a?acquire={session}") for session in sessions]
        winners = [session for session, each in zip(sessions, attempts, strict=True) if self.finish(each).json]
        self.assertEqual((winners, self.entry("c/a")["LockIndex"]), ([self.holder()], 1))

    def test_agent_releases_the_keys_of_an_expired_session(self):
        session = self.session()
        self.acquire(session)
        before = self.entry("c/a")
        waiting = self.block("c/a?consistent")
        self.expire(session)
        self.assertNotIn("Session", self.finish(waiting).json[0])
        self.cluster.advance(1.1)
        del before["Session"]
        self.assertEqual(self.entry("c/a"), before | {"ModifyIndex": before["ModifyIndex"] + 2})

    def test_keys_are_deleted_without_an_agent(self):
        session = self.session(Behavior="delete", LockDelay="1ms")
        for key in ("c/a", "c/b"):
            self.acquire(session, key)
        self.write("c/a", b"a plain write keeps the lock")
        self.write(f"c/b?release={session}")
        self.stop()
        self.expire(session)
        self.assertEqual((self.stored("c/a"), self.stored("c/b").lease), (None, 0))
        self.restart()
        self.assertTrue(self.acquire(self.session()))

    def test_lock_delay_outlasts_deletions_and_restarts(self):
        for behavior, target in (("release", "c/a"), ("release", "c/?recurse"), ("delete", "c/a")):
            first, second = self.session(Behavior=behavior, LockDelay="5s"), self.session()
            self.assertTrue(self.acquire(first))
            self.expire(first)
            self.ask(target, "DELETE")
            self.restart()
            self.cluster.advance(4)
            self.assertFalse(self.acquire(second))
            self.cluster.advance(2)
            self.assertEqual([self.acquire(second), self.write(f"c/a?release={second}")], [True, True])

    def test_lock_delay_below_a_second(self):
        first, second = self.session(LockDelay="500ms"), self.session()
        self.acquire(first)
        self.expire(first)
        attempt = self.begin_put(f"kv/c/a?acquire={second}")
        self.cluster.advance(0.3)
        self.assertEqual((self.answered(attempt), self.finish(attempt).json), ([False], True))

    def test_check_session_fails_if_the_session_ends_before_the_commit(self):
        session = self.session()
        self.acquire(session)
        read = self.keys.channel.unary

        async def read_and_expire(*arguments):
            self.keys.channel.unary = read
            response = await read(*arguments)
            self.expire(session)
            return response

        self.keys.channel.unary = read_and_expire
        response = self.transact(operation("check-session", "c/a", Session=session), operation("set", "c/b"))
        self.assertEqual((response.status, self.stored("c/b")), (409, None))

    def test_tkv_changes_only_the_value(self):
        first, second = self.session(), self.session()
        self.acquire(second)
        earlier = self.entry("c/a")["ModifyIndex"]
        self.write(f"c/a?release={second}")
        self.write(f"c/a?acquire={first}&flags=7", b"held")
        self.delete("c/a")
        self.assertEqual((self.ask("c/a").status, self.acquire(second)), (404, False))
        self.put("c/a", "other")
        self.assertEqual((self.holder(), self.entry("c/a")["Flags"], self.acquire(second)), (first, 7, False))
        self.tkv(
            "revert", "--prefix", "c", "--partial-name", f"--to={earlier}", "--yes"
        )  # This prefix includes consul/.
        self.assertEqual((self.stored("c/a").value, self.holder(), self.acquire(second)), (b"v", first, False))

    def test_key_that_tkv_has_changed_is_still_deleted_with_its_session(self):
        session = self.session(Behavior="delete", LockDelay=0)
        self.acquire(session)
        self.put("c/a", "other")
        self.destroy(session)
        self.assertEqual(self.stored_keys(), [])

    def test_holder_learns_of_an_outage_long_before_its_session_ends(self):
        session = self.session(TTL="10s")
        self.acquire(session)
        index = self.finish(self.send("session/list")).index
        monitors = [self.block(target) for target in ("c/a?consistent", "c/a?", "c/?recurse")]
        monitors.append(self.send(f"session/info/{session}?index={index}"))
        others = [self.block(target) for target in ("c/a?stale", "c/b?")]
        self.cluster.silent.add(1)
        self.cluster.advance(5.5)
        self.assertEqual([self.received(each).status for each in monitors], [500] * 4)
        self.assertEqual((self.answered(*others), self.get("kv/c/a?consistent").status), ([False] * 2, 500))
        self.cluster.silent.clear()

    def test_short_interruption_does_not_disturb_the_holder(self):
        self.acquire(self.session())
        monitor = self.block("c/a?consistent")
        self.cluster.stop(1)
        self.cluster.advance(2)
        self.cluster.down.clear()
        self.cluster.advance(20)
        self.assertEqual(self.answered(monitor), [False])

    def test_read_while_the_lock_changes(self):
        """The reads of the value, the attributes and the lock may be answered at different revisions."""
        session, mirror = self.session(), self.keys.mirrors[0]
        self.acquire(session)
        lock = KeyOrPrefix(b"consul/key-locks/c/a", False)
        revisions = mirror._revisions
        before = self.run_now(revisions(lock))
        self.write(f"c/a?release={session}")
        self.cluster.advance(0.1)
        self.put("elsewhere", "1")

        async def mixed(selection):
            return before if selection == lock else await revisions(selection)

        self.patch(mirror, "_revisions", mixed)
        self.assertIsNone(self.holder())

    def test_blocking_query_waits_for_a_watch_of_locks_that_lags(self):
        first, second = self.session(), self.session()
        self.acquire(first)
        waiting, watch = self.block("c/?recurse"), self.keys.mirrors[0]._watch
        lag = self.patch(watch._watchers[-1], "_receive", lambda response: None)
        self.acquire(second, "c/b")
        self.cluster.advance(1)
        self.assertEqual((self.ask("c/b?stale&raw").status, self.answered(waiting)), (200, [False]))
        lag.restore()
        self.cluster.disconnect(1)
        self.assertEqual([each["Session"] for each in self.finish(waiting).json], [first, second])
