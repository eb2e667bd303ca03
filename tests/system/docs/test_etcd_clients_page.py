"""etcdctl and Node.js connect as ``docs/etcd-clients.md`` shows.

``tests/applications/test_etcd_clients.py`` runs the other clients.
"""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.node import node_modules
from tests.support.manual.documentation import Block
from tests.support.manual.etcdclientspage import EtcdClientsCase, example_under
from tests.support.manual.examplefiles import example, is_excerpt
from tests.support.programs import require


class EtcdctlTests(EtcdClientsCase):
    def test_connects(self) -> None:
        """etcdctl works with the local files and as an invited user, who can use only its own keys."""
        require("etcdctl", package="etcd-client")
        self.use_local_files()
        self.run_block(example_under("etcdctl"))
        self.shell("rm kv\nunset ${!ETCDCTL_@}")
        self.invite_with_authentication()
        self.run_block(example_under("etcdctl"))
        refused = "$ (etcdctl put other a 2>&1 || true) | tail -n 1\nError: etcdserver: permission denied\n"
        self.run_block(Block("", "console", refused))


class NodeTests(EtcdClientsCase):
    def test_connects(self) -> None:
        """The program works with the local files and as an invited user."""
        require("node", package="nodejs")
        (self.directory / "node_modules").symlink_to(node_modules())
        (self.directory / "theme.mjs").write_text(self.localized(example_under("Node.js").code))
        run = Block("", "console", "$ node theme.mjs\ndark\n")
        self.use_local_files()
        self.run_block(run)
        self.shell("rm kv")
        self.invite_with_authentication()
        self.run_block(run)


class ExcerptTests(SynchronousTestCase):
    def test_go_excerpt_is_from_the_example(self) -> None:
        self.assertTrue(is_excerpt(example_under("Go").code, example("etcd/main.go")))
