"""Services stay as they were while the cluster is down, and afterwards; with etcd, too."""

import json
import time

from tests.support.manual.servicespage import ServicesPageCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import Etcd37Process, ServerProcess, TwistedkvProcess


class OutageTests(ServicesPageCase):
    def test_twistedkv(self) -> None:
        """DNS and nginx's file do not change during a minute without twistedkv, nor in the three TTLs after it."""
        self.check_outage(TwistedkvProcess)

    def test_etcd(self) -> None:
        """The same holds with etcd."""
        self.check_outage(Etcd37Process)

    def test_leaving(self) -> None:
        """Instances that stop, fail or die leave in time, and a rolling restart sends no request to a stopped one."""
        self.follow_page()
        self.check_leaving_and_restarting()

    def test_leaving_with_etcd(self) -> None:
        """The same holds with etcd."""
        (self.server,) = self.start(Etcd37Process, plaintext=True)
        self.follow_page()
        self.check_leaving_and_restarting()

    def check_outage(self, kind: type[ServerProcess]) -> None:
        (self.server,) = self.start(kind, plaintext=True)
        self.follow_page()
        file = self.directory / "nginx.conf"

        def state() -> object:
            """The index and the time of the file show even a change that was undone."""
            return self.in_dns(), self.get(self.ports[8500], "/services/web"), file.stat().st_mtime_ns

        def stays(duration_s: float, is_current: bool) -> None:
            end_s = time.monotonic() + duration_s
            while time.monotonic() < end_s:
                self.assertEqual((state(), self.get(self.ports[8080], "/")), (before, b"hello\n"))
                time.sleep(0.5)  # noqa: TID251 - nothing may happen meanwhile
            self.assertEqual(json.loads(self.get(self.ports[8500], "/health")), {"is_current": is_current})

        before = state()
        self.server.kill9()
        stays(60, is_current=False)
        self.server.start()
        stays(30, is_current=True)
        self.register("tkv service register web 127.0.0.1:8084")
        until("they follow the cluster again", lambda: 8084 in self.in_dns() & self.in_nginx())
