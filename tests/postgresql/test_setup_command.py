"""``tkv setup --storage``."""

from contextlib import closing
from pathlib import Path

from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.hosts import TKV, HostsCase
from tests.support.servers.launchers.postgresql import Server, connect


class SetupTests(HostsCase):
    def test_each_member_needs_its_own_database(self):
        database = Server()
        self.addCleanup(database.remove)
        Path(database.directory).chmod(0o755)  # for the service's user, who connects to the socket
        a, b = self.host("a"), self.host("b")
        setup = f"sudo TWISTEDKV_STORAGE='{database.storage}' {TKV} setup --backup-dir=/mnt/backups"
        a.run(setup)
        a.run("sudo tkv put greeting hello")
        with closing(connect(database.url)) as connection:
            until(
                "the key is in PostgreSQL", lambda: connection.execute("SELECT count(*) FROM keys").fetchone() == (1,)
            )

        self.assertIn("--storage", a.run("sudo tkv member invite b"))
        b.run("mkdir /mnt/other")
        setup = setup.replace("/mnt/backups", "/mnt/other")
        before = b.files()
        self.assertEqual(b.attempt(setup)[0], 1)
        a.run("systemctl stop twistedkv")
        self.assertIn("already has data", b.attempt(setup)[1])
        self.assertEqual(b.files(), before)
