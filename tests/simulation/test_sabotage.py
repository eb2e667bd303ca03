"""The faulty members of the long tests can still be built, and some of them are detected in short runs."""

import re
from inspect import Parameter, isfunction, signature
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation import sabotage
from tests.simulation.checks.truth import Violation
from tests.simulation.machines.network import PERFECT
from tests.simulation.plan import ALL_FEATURES
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import run_seed, scratch
from tests.support.selection import slow

# Any change of the server changes what a seed does. Most seeds show each fault, so usually only the first one is run.
_SEEDS = range(10)
# No faults, and only the clients that ask another member after each answer.
_UNEQUAL = {
    **dict.fromkeys(ALL_FEATURES, False),
    **dict.fromkeys(("reconfigures", "deadly_votes", "compares", "has_plain_member", "has_low_limits"), False),
    **dict.fromkeys(("clients", "watchers", "owners", "v2_clients"), 0),
    "size": 3,
    "ordeal": "",
    "faults": (),
    "quality": PERFECT,
    "chaos_s": 10.0,
    "snapshot_count": 100,
    "is_unequal": True,
    "has_extensions": True,
}


class SabotageTests(SynchronousTestCase):
    def test_targets_exist(self) -> None:
        """A safeguard that is renamed has to be renamed there, too."""
        missing = []
        for name, lacking in sabotage.LACKING.items():
            try:
                with lacking():
                    pass
            except AttributeError as error:
                missing.append(f"{name}: {error}")
        self.assertEqual(missing, [])

    def test_replacements_take_the_same_positional_arguments(self):
        wrong = []
        for name, lacking in sabotage.LACKING.items():
            for owner, attribute, replacement in lacking.args:
                if isfunction(original := getattr(owner, attribute)):
                    parameters = signature(original).parameters.values()
                    positional = [each for each in parameters if each.kind <= Parameter.POSITIONAL_OR_KEYWORD]
                    try:
                        signature(replacement).bind(*positional)
                    except TypeError as error:
                        wrong.append(f"{name}: {attribute}: {error}")
        self.assertEqual(wrong, [])


class SafeguardCase(SeedsCase):
    def assert_noticed(self, safeguard: str, symptom: str, **changes: Any) -> None:
        """Some seed must show the symptom. Others may end earlier, with another effect of the same fault."""
        others = []
        for seed in _SEEDS:
            try:
                with scratch() as directory, sabotage.LACKING[safeguard]():
                    run_seed(seed, Path(directory), **_UNEQUAL | changes)
            except Violation as violation:
                if re.search(symptom, str(violation.__cause__)):
                    return
                others.append(str(violation.__cause__))
        self.fail(f"without {safeguard}, {_SEEDS} show only {others}")


@slow
class PauseTests(SafeguardCase):
    def test_restart_of_the_leases(self) -> None:
        pauses = {"size": 1, "faults": ("pause",), "fault_pause_s": 2.0, "owners": 3, "is_unequal": False}
        self.assert_noticed("deadlines-after-pauses", "after its time", **pauses)


@slow
class EarlyCommitTests(SafeguardCase):
    """A follower may apply an entry before its leader has committed it."""

    def test_sound_members_pass(self) -> None:
        """Clients ask about keys and leases before the leader has committed their changes."""
        worlds = self.simulate(range(2), **_UNEQUAL)
        expected = [f"early question about {subject}" for subject in ("a key", "a lease", "a renewal")]
        self.assertEqual([what for what in expected if not any(world.counts[what] for world in worlds)], [])

    def test_read_at_the_commit_index(self) -> None:
        self.assert_noticed("early-commits-in-reads", "stale read index|was there before the question")

    def test_time_to_live_at_the_commit_index(self) -> None:
        self.assert_noticed("early-commits-in-time-to-live", "is shown without its acknowledged key")
        self.assert_noticed("early-revocations-in-time-to-live", "is shown after its acknowledged revocation")

    def test_renewal_of_a_revoked_lease(self) -> None:
        self.assert_noticed("early-commits-in-renewals", "is renewed after its acknowledged revocation")

    def test_announcement_before_the_sync_of_the_leader(self) -> None:
        self.assert_noticed("leader-sync-before-early-commits", "only 1 of 3 voters have synced")

    def test_application_before_the_sync_of_the_follower(self) -> None:
        self.assert_noticed("follower-sync-before-early-commits", "but its log ends at|only 1 of 3 voters have synced")

    def test_five_voters(self) -> None:
        self.assert_noticed("quorum-of-early-commits", "only 2 of 5 voters have synced", size=5)

    def test_member_without_the_extension(self) -> None:
        self.assert_noticed("extension-for-early-commits", "uncommitted commit index", has_plain_member=True)
        self.assert_noticed("extension-for-early-reads", "uncommitted read index", has_plain_member=True)
