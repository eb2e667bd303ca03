"""Go's client and Patroni connect as ``docs/etcd-clients.md`` shows."""

import shutil

import yaml

from tests.applications.patroni import PatroniCluster
from tests.applications.programs import etcd_go_example
from tests.support.manual.documentation import Block
from tests.support.manual.etcdclientspage import EtcdClientsCase, example_under
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import unprivileged


class GoTests(EtcdClientsCase):
    def check(self) -> None:
        self.run_block(Block("", "console", f"$ '{etcd_go_example()}' https://127.0.0.1:2379\ndark\n"))

    def test_local_files(self) -> None:
        """The program writes and reads a key on a server with default settings."""
        self.use_local_files()
        self.check()

    def test_invited_user(self) -> None:
        """With authentication, the certificate is enough."""
        self.invite_with_authentication()
        self.check()


class PatroniTests(EtcdClientsCase):
    def setUp(self) -> None:
        super().setUp()
        self.patroni = PatroniCluster(self)

    def copy_files(self, source: str) -> None:
        """Give the certificates to the user that runs Patroni."""
        target = self.patroni.shared / "kv"
        target.mkdir(exist_ok=True)
        for name in ("ca.crt", "client.crt", "client.key"):
            (target / name).write_bytes((self.directory / source / name).read_bytes())
            if user := unprivileged():
                shutil.chown(target / name, user)

    def start_primary(self) -> None:
        self.copy_files("kv")
        store = yaml.safe_load(self.localized(example_under("Patroni").code))
        self.patroni.start("n1", store, self.directory / "n1.log")
        self.wait_for_primary("SELECT NOT pg_is_in_recovery()")

    def wait_for_primary(self, condition: str) -> None:
        until(condition, lambda: self.patroni.query("n1", condition) is True, patience_s=120)

    def test_local_files(self) -> None:
        """A node becomes the primary on a server with default settings."""
        self.use_local_files()
        self.start_primary()

    def test_invited_user(self) -> None:
        """With authentication, the certificate is enough, and a running node reads a replaced one."""
        self.invite_with_authentication()
        self.start_primary()
        # A revocation also covers the certificate's renewals, so the replacement comes from another invitation.
        self.shell("$(tkv --user=root:pw user invite shop) --profile=new --directory=new --keep-default")
        self.copy_files("new")
        self.shell("tkv --user=root:pw certs revoke kv/client.crt")
        settings = '{"ttl": 20, "loop_wait": 2, "retry_timeout": 8, "postgresql": {"parameters": {"work_mem": "7MB"}}}'
        self.shell(f"tkv --profile=new put /service/shop/config '{settings}'")
        self.wait_for_primary("SELECT current_setting('work_mem') = '7MB' AND NOT pg_is_in_recovery()")
