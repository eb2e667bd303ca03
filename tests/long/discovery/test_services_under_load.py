"""No request through nginx fails while the cluster cannot be reached or restarts.

``TWISTEDKV_SCALE`` is the number of runs.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from tests.long import scaled
from tests.support.manual.servicespage import ServicesPageCase
from tests.support.servers.faults.relay import Relay
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, Etcd37Process, ServerProcess, TwistedkvProcess
from twistedkv.client.discovery.outages import GRACE_S

_TTL_S: Final = 10  # The default TTL.
_INSTANCES: Final = (8081, 8082, 8083)
_REGISTER: Final = (
    "tkv service register web 127.0.0.1:{0} --check http://127.0.0.1:{0}/ --"
    " python3 -m http.server -b 127.0.0.1 -d site {0} 2>>instances.log"
)
_NGINX: Final = "nginx -p . -e stderr -c nginx.conf"
_TEMPLATE: Final = """
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; scgi_temp_path tmp; uwsgi_temp_path tmp;
    upstream web {
        {% for instance in service("web") %}
        server {{ instance.address }};
        {% else %}
        server 127.0.0.1:1 down;
        {% endfor %}
    }
    server {
        listen 127.0.0.1:8080;
        location / { proxy_pass http://web; proxy_next_upstream off; }
    }
}
"""


class UnderLoadTests(ServicesPageCase):
    """nginx does not try another instance after a failure, so that it hides none."""

    def test_reset(self) -> None:
        """All connections to the cluster are reset for twice the TTL."""
        self.check_cut(TwistedkvProcess, Relay.refuse)

    def test_silence(self) -> None:
        """Nothing gets through for twice the TTL, and then arrives late."""
        self.check_cut(TwistedkvProcess, Relay.freeze)

    def test_silence_with_etcd(self) -> None:
        """The same holds with etcd."""
        self.check_cut(Etcd37Process, Relay.freeze)

    def test_rolling_restart(self) -> None:
        """Three members restart one after the other, each while an instance stops. No other registration lapses."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, secure=False)
        cluster.start()
        self.start_site([member.endpoint for member in cluster.members])
        with self.load():
            for _ in range(scaled(1)):
                for member, port in zip(cluster.members, _INSTANCES, strict=True):
                    others = set(_INSTANCES) - {port}
                    self.instances[port].terminate()
                    member.restart()
                    self.instances[port].wait(HANG_S)
                    self.assertEqual(self.in_nginx(), others)
                    self.instances[port] = self.register(_REGISTER.format(port))
                    until(f"{port} is back", lambda: self.in_nginx() == self.in_dns() == set(_INSTANCES))
        self.assertNotIn("lost lease", (self.directory / "instances.log").read_text())

    def check_cut(self, kind: type[ServerProcess], cut: Callable[[Relay], None]) -> None:
        (server,) = self.start(kind, plaintext=True)
        relay = Relay(("127.0.0.1", server.port))
        self.addCleanup(relay.close)
        self.start_site([f"http://127.0.0.1:{relay.port}"])
        before = self.state()
        with self.load():
            for _ in range(scaled(1)):
                cut(relay)
                self.stays(before, 2 * _TTL_S)
                self.assertEqual(self.registered_at(server), set())
                relay.thaw()
                self.stays(before, GRACE_S + 5)
                self.assertEqual(self.registered_at(server), set(_INSTANCES))

    def start_site(self, endpoints: Sequence[str]) -> None:
        self.endpoints = ",".join(endpoints)
        (self.directory / "site").mkdir()
        (self.directory / "site/index.html").write_text("hello\n")
        (self.directory / "nginx.conf.j2").write_text(self.localized(_TEMPLATE))
        self.instances = {port: self.register(_REGISTER.format(port)) for port in _INSTANCES}
        self._spawn("tkv service serve --dns 127.0.0.1:8600 --http 127.0.0.1:8500")
        until("DNS has the instances", lambda: self.in_dns() == set(_INSTANCES))
        self._spawn(f"tkv render nginx.conf.j2 nginx.conf\n{_NGINX} -g 'daemon off;'")
        until("nginx answers", lambda: self.get(self.ports[8080], "/") == b"hello\n")
        self._spawn(f"tkv render nginx.conf.j2 nginx.conf --watch -- {_NGINX} -s reload")
        with (self.directory / "nginx.conf.j2").open("a") as template:
            template.write("# edited\n")
        until("render runs", lambda: "# edited" in (self.directory / "nginx.conf").read_text())

    def _environment(self) -> dict[str, str]:
        return super()._environment() | {"TWISTEDKVCTL_ENDPOINTS": self.endpoints}

    def registered_at(self, server: ServerProcess) -> set[int]:
        listing, log = self._spawn(f"tkv --endpoints={server.endpoint} get --prefix --keys-only services/")
        self.assertEqual(listing.wait(HANG_S), 0, log.read_text())
        return self._named(log.read_text())

    def state(self) -> object:
        """The addresses that ``serve`` has, and the time of the file, which shows even a change that was undone."""
        instances = json.loads(self.get(self.ports[8500], "/services/web"))["instances"]
        return [each["address"] for each in instances], (self.directory / "nginx.conf").stat().st_mtime_ns

    def stays(self, state: object, duration_s: float) -> None:
        end_s = time.monotonic() + duration_s
        while time.monotonic() < end_s:
            self.assertEqual(self.state(), state)
            time.sleep(0.05)  # noqa: TID251 - nothing may happen meanwhile

    @contextmanager
    def load(self) -> Iterator[None]:
        """Send requests through nginx during the block. All must succeed."""
        done = threading.Event()

        def send() -> int:
            count = 0
            while not done.wait(0.02):
                self.assertEqual(self.get(self.ports[8080], "/"), b"hello\n")
                count += 1
            return count

        with ThreadPoolExecutor(1) as pool:
            sending = pool.submit(send)
            try:
                yield
            finally:
                done.set()
            self.assertGreater(sending.result(), 10)
