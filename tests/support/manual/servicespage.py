"""Runs ``docs/services.md`` with the real nginx, Prometheus and dig, and lets instances come and go."""

import json
import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final
from urllib.request import urlopen

from tests import ROOT
from tests.support.manual.documentation import DocumentationCase, blocks
from tests.support.manual.examplefiles import example
from tests.support.measurement.pauses import Pauses
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, free_ports
from twistedkv.client.discovery.outages import GRACE_S

_AIM_S: Final = 2.0  # The time within which an instance must be gone, in addition to the intervals.
# This covers Prometheus's refresh_interval, and two queues that it empties every five seconds.
_PROMETHEUS_S: Final = 11.0
_RESTART_ROUNDS: Final = 5  # A round in which the machine has paused is repeated.
_PORTS: Final = (8080, 8081, 8082, 8083, 8084, 8085, 8500, 8600)
PAGE: Final = (ROOT / "docs" / "services.md").read_text()


class ServicesPageCase(DocumentationCase):
    """Ports are named as on the page; 8084 and 8085 are for further instances."""

    server: ServerProcess | None = None  # in place of the page's member

    def setUp(self) -> None:
        super().setUp()
        ports = sorted(free_ports(len(_PORTS)), key=str)  # the page sorts lines that contain them
        self.ports = dict(zip(_PORTS, ports, strict=True))
        require("prometheus", package="prometheus")
        require("dig", package="bind9-dnsutils")
        nginx = shutil.which("nginx", path="/usr/sbin") or require("nginx", package="nginx-light")
        user = "setpriv --reuid=65534 --regid=65534 --clear-groups" if os.getuid() == 0 else ""
        if user:  # the page must work without root
            self.directory.chmod(0o1777)
        (self.home / "nginx").write_text(f'#!/bin/sh\nexec {user} {nginx} "$@"\n')
        (self.home / "nginx").chmod(0o755)

    def localized(self, text: str) -> str:
        return re.sub(r"\b8\d{3}\b", lambda port: str(self.ports[int(port[0])]), super().localized(text))

    def _environment(self) -> dict[str, str]:
        usual = super()._environment()
        endpoints = {"TWISTEDKVCTL_ENDPOINTS": self.server.endpoint} if self.server else {}
        return usual | endpoints | {"PATH": f"{self.home}{os.pathsep}{usual['PATH']}"}

    def follow_page(self) -> None:
        """Run the walk-through. Most servers do not say when they are ready, so this asks them."""
        for path in example("services/nginx.conf.j2"), example("services/prometheus.yml"):
            (self.directory / path.name).write_text(self.localized(path.read_text()))
        page = [each for each in blocks(PAGE) if each.is_commands and not each.excluded]
        member, first, second, third, listing, nginx, render, curl, serve, dig, as_json, prometheus, *others = page
        self.other_blocks = others  # these change the instances
        self.run_block(replace(member, code=member.code.partition("twistedkv")[0]) if self.server else member)
        self._scripts = {8081: first.script, 8082: second.script, 8083: third.script}
        self._instances = {port: self.register(script) for port, script in self._scripts.items()}
        _, serve_log = self._spawn(serve.script)
        self._spawn(prometheus.script)
        until("DNS has the instances", lambda: self.in_dns() == set(self._scripts))
        _, self._nginx_log = self._spawn(nginx.script)
        until("nginx answers", lambda: self.get(self.ports[8080], "/") == b"hello\n")
        _, render_log = self._spawn(render.script)  # only now, because it reloads nginx
        self._reader_logs = (serve_log, render_log)
        for block in listing, curl, dig, as_json:
            self.run_block(block)

    def register(self, script: str) -> subprocess.Popen[bytes]:
        """Run a script that ends with a registration, and return the process of tkv."""
        return self._spawn(script.replace("tkv service register", "exec tkv service register"))[0]

    def get(self, port: int, path: str) -> bytes:
        with urlopen(f"http://127.0.0.1:{port}{path}", timeout=HANG_S) as response:
            return bytes(response.read())

    def in_dns(self) -> set[int]:
        dig = ["dig", "@127.0.0.1", "-p", str(self.ports[8600]), "+short", "web.service.internal", "SRV"]
        return self._named(subprocess.run(dig, capture_output=True, text=True, check=False).stdout)

    def in_nginx(self) -> set[int]:
        """The old file counts, too, because it is there until nginx has been told to reload."""
        text = (self.directory / "nginx.conf").read_text()
        with suppress(FileNotFoundError):
            text += (self.directory / ".nginx.conf.old").read_text()
        return self._named(text) - {8080}

    def in_prometheus(self) -> set[int]:
        targets = json.loads(self.get(self.prometheus_port, "/api/v1/targets"))["data"]["activeTargets"]
        return self._named(" ".join(each["scrapeUrl"] for each in targets))

    def _named(self, text: str) -> set[int]:
        return {name for name, port in self.ports.items() if re.search(rf"\b{port}\b", text)}

    def let_three_leave(self) -> None:
        """Add two instances. Then 8083 is stopped, 8084 fails its check, and 8085 is killed."""
        healthy = self.directory / "site/healthy"
        healthy.touch()
        self.register("tkv service register web 127.0.0.1:8084 --check http://127.0.0.1:8081/healthy")
        killed = self.register("tkv service register web 127.0.0.1:8085 --ttl 2s")
        everybody = {8081, 8082, 8083, 8084, 8085}
        until("all know all", lambda: self.in_prometheus() == self.in_nginx() == self.in_dns() == everybody)
        self._instances[8083].terminate()
        healthy.unlink()
        killed.kill()

    def check_leaving_and_restarting(self) -> None:
        """Three instances leave in time, and no request reaches the others while they restart. For tests/long only."""
        self.let_three_leave()
        pauses = self.enterContext(Pauses())
        began_s = time.monotonic()

        def in_time(what: str, condition: Callable[[], bool], intervals_s: float) -> None:
            def holds() -> bool:
                spent_s = time.monotonic() - began_s - pauses.total_s() - self._grace_s()
                if condition():
                    return True
                self.assertLess(spent_s, _AIM_S + intervals_s, f"too late: {what}")
                return False

            until(what, holds)

        def is_gone(port: int) -> bool:
            return port not in self.in_nginx() | self.in_dns()

        for port, intervals_s in ((8083, 0.25), (8084, 2.25), (8085, 2.25)):  # --settle, and two checks or the TTL
            in_time(f"{port} has left DNS and nginx", partial(is_gone, port), intervals_s)
        with ThreadPoolExecutor(1) as pool:  # meanwhile, because Prometheus is slow
            restarts = pool.submit(self._check_restarts, pauses)
            in_time("they have left Prometheus", lambda: self.in_prometheus() <= {8081, 8082}, 2 + _PROMETHEUS_S)
            restarts.result()
        self.check_scraped()

    def check_scraped(self) -> None:
        """Prometheus has collected the metric of the page's site."""
        self.assertIn(b'"1"', self.get(self.prometheus_port, "/api/v1/query?query=last_over_time(greetings_total[5m])"))

    def _grace_s(self) -> float:
        """A reader that has stalled takes that for an outage, and says that it keeps an instance for longer."""
        return GRACE_S if any("after an outage" in log.read_text() for log in self._reader_logs) else 0.0

    def _check_restarts(self, pauses: Pauses) -> None:
        """No request reaches a stopped instance, unless a pause of the machine has used up its drain."""
        for _ in range(_RESTART_ROUNDS):
            paused_s, known = pauses.total_s(), len(self._nginx_log.read_text())
            self.restart_under_load()
            log = self._nginx_log.read_text()[known:]  # nginx hides a failed request by trying the next instance
            if not self._named(log) & {8081, 8082}:
                return
            self.assertGreater(pauses.total_s(), paused_s, log)
        self.fail(log)

    def restart_under_load(self) -> None:
        """Restart 8081 and 8082 in turn. All requests to nginx must succeed meanwhile."""
        done = threading.Event()

        def load() -> int:
            count = 0
            while not done.wait(0.01):
                self.assertEqual(self.get(self.ports[8080], "/"), b"hello\n")
                count += 1
            return count

        with ThreadPoolExecutor(2) as pool:
            loads = [pool.submit(load) for _ in range(2)]
            try:
                for port in (8081, 8082):
                    self._instances[port].terminate()
                    self._instances[port].wait(HANG_S)
                    self._instances[port] = self.register(self._scripts[port])
                    until(f"{port} is back", lambda: self.in_nginx() == {8081, 8082})
            finally:
                done.set()
            self.assertGreater(min(each.result() for each in loads), 10)
