"""The Helm chart's standby pair."""

import base64
import os

from tests.support.servers.launchers.chart import PAIR, ChartCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server


class PairTests(ChartCase):
    def new_database(self) -> Server:
        """Start an empty database, and put its URL into the pods' Secret."""
        database = Server()
        self.addCleanup(database.remove)
        url = database.url.set(drivername="postgresql").render_as_string(hide_password=False)
        self.secret("database", {"uri": url.encode()})
        return database

    def test_pods_can_be_replaced_in_turn(self) -> None:
        """Both pods are ready while they reach the database, and each in turn can be replaced by an empty one."""
        database = self.new_database()
        pods = self.pods(PAIR)
        for pod in pods:
            pod.start()
        pods[1].tkv("put", "greeting", "hello")
        for pod in reversed(pods):
            pod.stop()
            pod.lose_data()
            pod.start()
        self.assertEqual(pods[0].tkv("get", "greeting"), "greeting\nhello\n")
        self.assertIn("tkv login", pods[0].tkv("user", "invite", "shop"))
        database.stop()
        until("no pod is ready", lambda: not any(pod.passes("readiness") for pod in pods))
        self.assertTrue(all(pod.passes("liveness") for pod in pods))

    def test_restore(self) -> None:
        """A new database gets the data and the CA of a backup, and only once, although the pods have no volumes."""
        self.secret("keys", {"keys": base64.b64encode(os.urandom(32))})
        values = "--set=backup.claim=backups,encryption.secret=keys"
        self.new_database()
        old, _ = self.pods(PAIR, values)
        old.start()
        old.tkv("put", "greeting", "hello")
        until("there is a backup", lambda: any((self.directory / "backups").glob("*.db")))
        authority = (old.working_directory / "pki" / "ca.crt").read_text()
        self.uninstall([old])

        self.new_database()
        first, second = pods = self.pods(PAIR, values, "--set=restore.id=monday")
        second.spawn()
        until("the second pod leaves the database empty", lambda: second.waits("kv-0 has to restore"))
        first.start()
        second.wait_until_ready()
        self.assertEqual(second.tkv("get", "greeting"), "greeting\nhello\n")
        self.assertEqual((second.working_directory / "pki" / "ca.crt").read_text(), authority)
        second.tkv("put", "greeting", "later")
        self.uninstall(pods)
        first.start()
        self.assertEqual(first.tkv("get", "greeting"), "greeting\nlater\n")

        first.lose_data()
        self.new_database()
        first.spawn()
        until("it refuses to restore again", lambda: first.waits("monday was used"))
