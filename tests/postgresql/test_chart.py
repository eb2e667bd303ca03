"""The Helm chart's standby pair."""

from __future__ import annotations

from tests.support.chart import PAIR, ChartCase
from tests.support.servers.cluster import until
from tests.support.servers.postgresql import Server


class PairTests(ChartCase):
    def test_rolling_update(self) -> None:
        """Both pods are ready while they reach the database, and each in turn can be replaced by an empty one."""
        database = Server()
        self.addCleanup(database.remove)
        url = database.url.set(drivername="postgresql").render_as_string(hide_password=False)
        self.secret("database", {"uri": url.encode()})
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
