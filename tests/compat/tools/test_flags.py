"""Our list of etcd's flags matches the binaries."""

from twisted.trial.unittest import SynchronousTestCase

from tools.etcdflags import MODULE, module_text


class FlagTests(SynchronousTestCase):
    def test_list_is_fresh(self) -> None:
        """Every flag in the --help of any release is in our list, and so in docs/configuration.md."""
        self.assertEqual(MODULE.read_text(), module_text(), "run python -m tools.etcdflags")
