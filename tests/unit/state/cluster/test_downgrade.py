"""Checks for cluster downgrades."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import (
    ClusterVersionUnavailableError,
    DowngradeFormatError,
    DowngradeInProgressError,
    DowngradeTargetError,
    RPCError,
    UnsupportedDowngradeError,
)
from twistedkv.state.cluster.downgrade import Downgrade


class DowngradeTests(SynchronousTestCase):
    """The rules and errors of etcd 3.7."""

    def test_one_minor_version_down(self) -> None:
        """Only one minor version down is allowed; patch, pre-release and build do not matter."""
        for wanted in ("3.6", "3.6.0", "3.6.9", "03.6", "3.6.0-rc.1", "3.6.0+b"):
            self.assertEqual(Downgrade().check_start(wanted, "3.7.0"), "3.6.0", wanted)

    def test_other_versions(self) -> None:
        """The same version, a newer one, and one further away are refused."""
        for wanted in ("3.7.0", "3.8.0", "3.5", "2.6", "4.6"):
            self.assertRaises(DowngradeTargetError, Downgrade().check_start, wanted, "3.7.0")

    def test_versions_before_ours(self) -> None:
        """Members older than 3.5 cannot be in a cluster with ours, so there is no downgrade to 3.4."""
        self.assertRaises(UnsupportedDowngradeError, Downgrade().check_start, "3.4", "3.5.0")
        self.assertTrue(Downgrade("3.4.0", True).is_unsupported)
        self.assertFalse(Downgrade("3.5.0", True).is_unsupported)
        self.assertFalse(Downgrade().is_unsupported)

    def test_malformed_versions(self) -> None:
        """Malformed versions are refused, exactly as in etcd."""
        huge = "99999999999999999999.1"
        for wanted in ("", "x", "3", "v3.6", " 3.6", "3.6\n", "3.-6", "+3.6", "3.6.0.0", "3.6-rc", "3.٤", huge):
            self.assertRaises(DowngradeFormatError, Downgrade().check_start, wanted, "3.7.0")

    def test_refused_in_these_states(self) -> None:
        """The cluster needs a version and no downgrade in progress; a wrong target is reported first."""
        error = self.assertRaises(RPCError, Downgrade().check_start, "3.6", "")
        self.assertEqual(error.text, ClusterVersionUnavailableError.text)
        going_on = Downgrade("3.6.0", True)
        self.assertRaises(DowngradeInProgressError, going_on.check_start, "3.6", "3.7.0")
        self.assertRaises(DowngradeTargetError, going_on.check_start, "3.8", "3.7.0")

    def test_record(self) -> None:
        """The record has etcd's format and can be read back."""
        for downgrade in (Downgrade(), Downgrade("3.4.0", True)):
            self.assertEqual(Downgrade.from_json(downgrade.to_json()), downgrade)
        self.assertEqual(Downgrade("3.4.0", True).to_json(), b'{"target-version":"3.4.0","enabled":true}')
        self.assertEqual(Downgrade.from_json(b"{}"), Downgrade())
        for damaged in (b"", b"[]", b"x"):
            self.assertRaises(ValueError, Downgrade.from_json, damaged)
