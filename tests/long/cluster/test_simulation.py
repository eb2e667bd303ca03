"""Many simulated clusters, and faulty members that the simulation must detect."""

import re
from pathlib import Path
from typing import Any

from tests.long import scaled
from tests.simulation import ordeals, sabotage
from tests.simulation.__main__ import try_seed
from tests.simulation.checks.truth import Violation
from tests.simulation.faults import KINDS
from tests.simulation.machines.network import PERFECT, Quality
from tests.simulation.machines.observed import Parts
from tests.simulation.plan import ALL_FEATURES, WRONG_CLOCKS
from tests.simulation.seedscase import SeedsCase
from tests.simulation.slowness import SLOWNESS
from tests.simulation.world import TRACE_LINES, World, run_seed, scratch

_SEEDS = range(10, 10 + scaled(90))
# Any change of the server changes what a seed does. There are enough for faults that only one run in 25 shows.
_SABOTAGE_SEEDS = range(400)
_PLAIN = {**dict.fromkeys(ALL_FEATURES, False), "ordeal": "", "v2_clients": 0}
_BUSY_KEY = {
    "fault_pause_s": 1.0,
    "clients": 6,
    "client_pause_s": 0.04,
    "keys": 1,
    "value_bytes": 0,
    "watchers": 1,
    "owners": 0,
    "reconfigures": False,
    "compares": False,
    "has_extensions": True,
}
_FIREWALLS = {
    **_PLAIN,
    "faults": ("isolate",),
    "fault_pause_s": 1.0,
    "quality": PERFECT,
    "size": 3,
    "clients": 1,
    "watchers": 0,
    "owners": 40,
    **dict.fromkeys(("reconfigures", "deadly_votes"), False),
    **dict.fromkeys(("pre_vote", "has_extensions", "has_firewalls"), True),
}


class ManySeedsTests(SeedsCase):
    """Several tests, so that several processes can share the work."""

    def test_even_seeds(self) -> None:
        """The same guarantees as in the short simulation hold, and all kinds of faults happen."""
        worlds = self.simulate(_SEEDS[::2])
        self.assertLessEqual(set(KINDS), set().union(*(each.faults_met for each in worlds)), "add seeds")

    def test_odd_seeds(self) -> None:
        """The same with the other half of the seeds."""
        self.simulate(_SEEDS[1::2])

    def test_ordeals(self) -> None:
        """A healthy majority makes progress during each kind of ordeal."""
        for ordeal in ordeals.KINDS:
            self.simulate(range(3), ordeal=ordeal, size=3, chaos_s=10.0)

    def test_slow_members(self) -> None:
        """Leadership leaves the slow members in at most one move. In one run of five, the leader may not be slow."""
        plan = {"has_extensions": True, "has_plain_member": False, "chaos_s": 5.0}
        for ordeal in SLOWNESS:
            for size in (3, 5):
                self.simulate(range(2), ordeal=ordeal, size=size, **plan)

    def test_quotas(self) -> None:
        """The counts equal a recount after writes, deletes, expiries, restarts, snapshots and restores."""
        worlds = self.simulate(range(scaled(15)), quotas=True, users=True, backups=True)
        expected = ("audit", "write refused", "lease refused", "rate refuses", "install", "restore")
        self.assertEqual([what for what in expected if not any(world.counts[what] for world in worlds)], [])
        self.assertTrue(any(world.peak_bytes["queued writes"] for world in worlds))

    def test_wrong_clocks(self) -> None:
        """Clocks that are wrong most of the time shut nobody out."""
        self.simulate(range(2, 2 + scaled(20)), **WRONG_CLOCKS)

    def test_leases_behind_firewalls(self) -> None:
        """No lease ends early, although an old and a new leader both answer for a while."""
        self.simulate(range(20), **_FIREWALLS)

    def test_leases_on_slow_disks(self) -> None:
        """A lease can be renewed as soon as its grant is acknowledged, even if the leader has the slowest disk."""
        plan = {"fault_pause_s": 1.0, "clients": 1, "watchers": 0, "owners": 6, "size": 3, "reconfigures": False}
        self.simulate(range(10), faults=("slow log",), **plan)


class DeterminismTests(SeedsCase):
    def test_a_seed_gives_the_same_run(self) -> None:
        """Two runs of one seed have the same trace."""
        lines = []
        for _ in range(2):
            with scratch() as directory:
                world = World(3, Path(directory), keep=None)
                world.run()
            self.flushLoggedErrors()  # the world has judged them
            lines.append(world.lines())
        self.assertGreater(len(lines[0]), 1000)
        self.assertEqual(*lines)


class SabotageTests(SeedsCase):
    """Members that break a guarantee are detected."""

    def caught(self, parts: Parts, **plan: Any) -> str:
        """Run seeds until one fails, and return its message."""
        for seed in _SABOTAGE_SEEDS:
            try:
                with scratch() as directory:
                    run_seed(seed, Path(directory), parts, **{**_PLAIN, **plan})
            except Violation as violation:
                return str(violation)
            finally:
                self.flushLoggedErrors()
        self.fail(f"not seen by {_SABOTAGE_SEEDS}")

    def test_an_answer_before_the_sync(self) -> None:
        """A member that responds before its log is on disk loses acknowledged writes in a power failure."""
        text = self.caught(sabotage.ANSWERS_BEFORE_SYNC, faults=("kill all",))
        self.assertTrue(text.startswith("seed "), text[:100])
        self.assertTrue(text.splitlines()[-1].startswith("seed "), text[-100:])
        self.assertLessEqual(len(text.splitlines()), TRACE_LINES + 100)

    def test_an_entry_that_is_applied_before_the_sync(self) -> None:
        """The other members can commit an entry while this one is still writing it."""
        with sabotage.LACKING["sync-before-applying"]():
            text = self.caught(Parts(), faults=("slow log",), size=3, **_BUSY_KEY)
        self.assertIn("but its log ends at", text.splitlines()[-1])

    def test_a_damaged_record_that_is_dropped(self) -> None:
        """A member that takes a damaged last record for a torn one loses an acknowledged write."""
        text = self.caught(sabotage.DROPS_A_DAMAGED_RECORD, faults=("flipped bit",), size=1, reconfigures=False)
        self.assertIn(", a damaged record", text)

    def test_a_failed_sync_that_is_retried(self) -> None:
        """A member that continues after a failed sync truncates its log, although the database lacks the entries."""
        text = self.caught(sabotage.RETRIES_A_FAILED_SYNC, faults=("broken database", "kill"), snapshot_count=10)
        # The member waits for the data of another one, or stops if it is the only voter.
        self.assertRegex(text.splitlines()[-1], "does not serve|is too old")
        self.assertIn("is too old", text)

    def test_a_clock_that_is_believed(self) -> None:
        """A member that believes its clock deletes records, or issues certificates that are refused later."""
        with sabotage.LACKING["doubt-of-the-clock"]():
            text = self.caught(Parts(), **WRONG_CLOCKS)
        self.assertRegex(text.splitlines()[-1], "lost the record|wrong dates|forced|has expired")

    def test_a_restore_that_broke_off(self) -> None:
        """A member that does not compare its tables replays its log onto rows that have those changes already."""
        plan = {"faults": ("lost database", "kill"), "fault_pause_s": 1.5, "sqlite": True, "size": 3}
        with sabotage.LACKING["check-of-the-moment"]():
            text = self.caught(Parts(), reconfigures=False, **plan)
        self.assertIn("has revision", text.splitlines()[-1])

    def test_a_forgotten_vote(self) -> None:
        """A member that does not store its vote can vote twice in a term if it restarts in between."""
        plan = {"fault_pause_s": 1.0, "deadly_votes": True, "pre_vote": False, "size": 3, "watchers": 1, "owners": 0}
        text = self.caught(sabotage.FORGETS_ITS_VOTE, faults=("rivals",), clients=2, **plan)
        self.assertIn(" votes for ", text.splitlines()[-1])

    def test_a_read_that_asks_nobody(self) -> None:
        """A leader that serves reads without confirming its leadership returns outdated values after another one was
        elected."""
        text = self.caught(sabotage.READS_WITHOUT_ASKING, faults=("isolate", "pause"), size=3, **_BUSY_KEY)
        self.assertIn("was there before the question", text.splitlines()[-1])

    def test_a_follower_read_without_a_quorum(self) -> None:
        """Of five voters, three can elect another leader while one still follows the old one."""
        with sabotage.LACKING["quorum-of-follower-reads"]():
            text = self.caught(Parts(), faults=("split",), size=5, quality=PERFECT, **_BUSY_KEY)
        self.assertIn("stale read index", text.splitlines()[-1])

    def test_a_follower_read_that_confirms_others(self) -> None:
        """If a late request confirms the rounds of a deposed leader, that leader returns outdated values."""
        plan = {"faults": ("isolate", "pause"), "size": 3, "quality": Quality(repeated=0.05)}
        with sabotage.LACKING["scope-of-follower-reads"]():
            text = self.caught(Parts(), **plan, **_BUSY_KEY)
        self.assertIn("was there before the question", text.splitlines()[-1])

    def test_events_that_a_snapshot_brought(self) -> None:
        """A member that has installed a snapshot must send its watchers the events that they missed."""
        plan = {"snapshot_count": 10, "catch_up_entries": 2, "clients": 4, "client_pause_s": 0.1, "watchers": 3}
        faults = ("isolate", "pause", "cut some")
        self.caught(sabotage.HIDES_WHAT_A_SNAPSHOT_BROUGHT, faults=faults, **plan)

    def test_a_renewal_that_asks_nobody(self) -> None:
        """A leader that renews leases without confirming its leadership promises a TTL that the next leader does not
        know."""
        plan = {"fault_pause_s": 1.0, "clients": 1, "watchers": 0, "owners": 40, "size": 3, "reconfigures": False}
        more = {"quality": PERFECT, "deadly_votes": False}
        text = self.caught(sabotage.RENEWS_WITHOUT_ASKING, faults=("isolate", "pause"), **plan, **more)
        self.assertIn("before its time", text.splitlines()[-1])

    def test_an_expiry_that_is_repeated(self) -> None:
        """A former leader that proposes its lost expiries again revokes leases that its successor has renewed."""
        plan = {"fault_pause_s": 1.0, "clients": 1, "watchers": 0, "owners": 40, "size": 3, "reconfigures": False}
        more = {"quality": PERFECT, "deadly_votes": False, "snapshot_count": 100_000}
        with sabotage.LACKING["no-repeat-of-expiries"]():
            text = self.caught(Parts(), faults=("isolate", "pause"), **plan, **more)
        self.assertIn("before its time", text.splitlines()[-1])

    def test_missing_cross_certificates(self) -> None:
        """A program that has read only the first CA cannot connect after a replacement, which needs a calm cluster."""
        plan = {"fault_pause_s": 5.0, "clients": 1, "watchers": 0, "owners": 0, "size": 3, "reconfigures": False}
        more = {"quality": PERFECT, "deadly_votes": False, "certificates": True}
        with sabotage.LACKING["cross-certificates"]():
            text = self.caught(Parts(), faults=("isolate",), **plan, **more)
        self.assertIn("cannot verify", text.splitlines()[-1])

    def test_leases_of_a_leader_behind_a_firewall(self) -> None:
        """It renews leases after its successor has, and does not know those that its successor has granted."""
        for safeguard in ("extension-after-renewals", "read-for-unknown-leases"):
            with sabotage.LACKING[safeguard]():
                text = self.caught(Parts(), **_FIREWALLS)
            self.assertIn("before its time", text.splitlines()[-1])

    def test_retention_by_dates(self) -> None:
        """If backups are ordered by their dates, a wrong clock deletes what could be restored."""
        with sabotage.LACKING["retention-by-the-log"]():
            text = self.caught(Parts(), faults=("clock jumps",), fault_pause_s=1.5, size=1, backups=True)
        self.assertIn("could be restored from", text.splitlines()[-1])

    def assert_quotas_notice(self, safeguard: str, symptom: str, **plan: Any) -> None:
        """Check the failure of a run with tenants, whose members lack a safeguard."""
        calm = {"faults": ("isolate",), "quality": PERFECT, "size": 3, "snapshot_count": 10, "catch_up_entries": 2}
        with sabotage.LACKING[safeguard]():
            text = self.caught(Parts(), quotas=True, clients=1, watchers=0, **calm, **plan)
        self.assertRegex(text.splitlines()[-1], symptom)

    def test_counts_that_are_wrong(self) -> None:
        """A member that does not count again after writes or after a snapshot is detected."""
        self.assert_quotas_notice("recount-of-prefixes", "a recount gives")
        self.assert_quotas_notice("counts-of-snapshots", "a recount gives|a lease|the lease", users=True)
        self.assert_quotas_notice("quotas-of-snapshots", "the quotas|beyond a limit|there was room")

    def test_exceeded_quotas_are_detected(self) -> None:
        """A member that does not check writes, bursts of writes, or leases against the quotas is detected."""
        self.assert_quotas_notice("check-of-prefixes", "beyond a limit")
        self.assert_quotas_notice("room-for-writes-in-flight", "beyond a limit")
        self.assert_quotas_notice("check-of-leases", "beyond a limit", users=True)

    def test_wrong_refusals_are_detected(self) -> None:
        """A member that refuses what fits, refuses root, or carries out what it has refused is detected."""
        self.assert_quotas_notice("room-of-replaced-keys", "there was room")
        self.assert_quotas_notice("exemption-of-root", "must get in", users=True)
        self.assert_quotas_notice("refusal-before-proposal", "has carried it out")


class LackingSafeguardTests(SeedsCase):
    """Without one of the member's safeguards, the simulation fails within 200 seeds. The plans are the usual ones."""

    def assert_noticed(self, safeguard: str, symptom: str) -> None:
        for seed in range(200):
            outcome = try_seed(seed, without=safeguard)
            self.flushLoggedErrors()
            if outcome.has_failed:
                if re.search(symptom, outcome.summary):
                    return
                # A safeguard can protect several guarantees, but it must be the cause of any other failure.
                self.assertFalse(try_seed(seed, without=None).has_failed, outcome.summary)
        self.fail(f"200 seeds without {safeguard} have not shown {symptom!r}")

    def test_late_permission_check(self) -> None:
        """A read that is only checked on arrival returns what was written after its user was shut out."""
        self.assert_noticed("late-permission-check", "has lost its permission")

    def test_revocation_beside_browsers(self) -> None:
        """If a browser ends the check of connections, a revoked client stays."""
        self.assert_noticed("revocation-beside-browsers", "is revoked|does not enforce")

    def test_closing_before_confirming(self) -> None:
        """A member that leaves the connections to its periodic check confirms a revocation too early."""
        self.assert_noticed("closing-before-confirming", "does not enforce")

    def test_revocation_of_deleted_users(self) -> None:
        """The certificate of a deleted user gets the permissions of the next user with that name."""
        self.assert_noticed("revocation-of-deleted-users", "has lost its permission")

    def test_unchecked_open_connections_are_detected(self) -> None:
        """An open connection keeps its permissions unless each of its calls is checked against the revoked keys."""
        self.assert_noticed("revocation-of-open-connections", "has lost its permission")

    def test_backup_of_trust(self) -> None:
        """With only snapshots and changes, a restore of an earlier moment goes back to an earlier trust."""
        self.assert_noticed("backup-of-trust", "the backups lack")

    def test_new_address(self) -> None:
        """A member that keeps its move to itself stays listed where nobody listens."""
        self.assert_noticed("new-address", "has moved")

    def test_handover(self) -> None:
        """A leader that is stuck holds up the cluster."""
        self.assert_noticed("handover", "no progress|does not expire")

    def test_order_of_read_rounds(self) -> None:
        """If an answer confirms later rounds, too, their reads miss the writes in between."""
        self.assert_noticed("order-of-read-rounds", "was there before the question")

    def test_ids_of_read_rounds(self) -> None:
        """So do reads that take a repeated answer for their own."""
        self.assert_noticed("ids-of-read-rounds", "was there before the question")

    def test_term_of_proposals(self) -> None:
        """A former leader passes on a write that is not bound to its term, although the write was repeated."""
        self.assert_noticed("term-of-proposals", "applied twice")

    def test_commit_before_repeating(self) -> None:
        """The log of a new leader may contain the first attempt."""
        self.assert_noticed("commit-before-repeating", "applied twice")

    def test_no_repeat_after_snapshots(self) -> None:
        """So may a snapshot."""
        self.assert_noticed("no-repeat-after-snapshots", "applied twice")

    def test_commit_before_follower_reads(self) -> None:
        """A new leader's commit index may be lower than that of its predecessor."""
        self.assert_noticed("commit-before-follower-reads", "stale read index")

    def test_limit_of_reads(self) -> None:
        """Clients that do not read fill the memory."""
        self.assert_noticed("limit-of-reads", "bytes of (small|large) reads|unread events")

    def test_limit_of_the_log(self) -> None:
        """A member that cannot apply grows with the cluster's writes."""
        self.assert_noticed("limit-of-the-log", "unapplied entries")

    def test_limit_of_v2_events(self) -> None:
        """The history of the v2 API grows with its values."""
        self.assert_noticed("limit-of-v2-events", "v2 events")

    def test_second_look(self) -> None:
        """Members that believe a passing error in their databases do not come back, and a single member stops."""
        self.assert_noticed("second-look", "(?s)does not serve|stops: .*the database (cannot be read|is damaged)")

    def test_confirmed_heartbeat(self) -> None:
        """A lock of the HTTP API expires early if a heartbeat is acknowledged that the leader has not confirmed."""
        self.assert_noticed("confirmed-heartbeat", "has lost its lock")
