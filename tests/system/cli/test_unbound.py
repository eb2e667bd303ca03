"""The real Unbound, with the manual's settings and DNSSEC validation, forwards queries to ``tkv service serve``."""

import shutil
import subprocess
import sys

import dns.dnssec
import dns.zone
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.manual.documentation import ROOT
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess, free_ports

_ROOT_ZONE = "$TTL 86400\n. SOA ns.root. admin.root. 1 1800 900 604800 86400\n. NS ns.root.\nns.root. A 127.0.0.1"
_COMMON = """
server:
    username: ""
    chroot: ""
    directory: ""
    pidfile: ""
    use-syslog: no
    do-ip6: no
    outgoing-interface: 127.0.0.1
    interface: 127.0.0.1@{port}
"""
_ROOT = 'module-config: iterator\nauth-zone:\nname: "."\nzonefile: root.zone\n'
_RESOLVER = 'trust-anchor-file: root.key\nstub-zone:\nname: "."\nstub-addr: 127.0.0.1@{root}\n'


class UnboundTests(CommandCase):
    """A second Unbound serves a signed root zone that, like the real one, proves that .internal does not exist."""

    def setUp(self) -> None:
        super().setUp()
        unbound = shutil.which("unbound", path="/usr/sbin") or require("unbound", package="unbound")
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        agent, root, self.resolver = free_ports(3)
        self.put_all({"services/web/a": b"10.2.0.1:80", "services/db/a": b"10.2.0.2:80"})
        self.spawn(sys.executable, "-m", "twistedkv.cli", "service", "serve", f"--dns=127.0.0.1:{agent}")
        self.sign_root()
        manual = (ROOT / "docs" / "reference" / "discovery.md").read_text()
        settings = manual[manual.index("server:\n") :].partition("```")[0].replace("@8600", f"@{agent}")
        self.path("root.conf").write_text(_COMMON.format(port=root) + _ROOT)
        self.path("resolver.conf").write_text((_COMMON + _RESOLVER).format(port=self.resolver, root=root) + settings)
        self.spawn(unbound, "-d", "-c", "root.conf")
        until("the root answers", lambda: "NOERROR" in self.dig(root, ".", "SOA"))
        until("the agent answers", lambda: "10.2.0.1" in self.dig(agent, "web.service.internal"))
        self.spawn(unbound, "-d", "-c", "resolver.conf")

    def sign_root(self) -> None:
        zone = dns.zone.from_text(_ROOT_ZONE, ".", relativize=False)
        key = ec.generate_private_key(ec.SECP256R1())
        public = dns.dnssec.make_dnskey(key.public_key(), "ECDSAP256SHA256", flags=257)
        dns.dnssec.sign_zone(zone, keys=[(key, public)], lifetime=86400)
        zone.to_file(str(self.path("root.zone")), relativize=False)
        self.path("root.key").write_text(f". IN DNSKEY {public.to_text(chunksize=0)}\n")

    def spawn(self, *command: str) -> None:
        log = self.enterContext(self.path("log").open("ab"))
        process = subprocess.Popen(command, cwd=self.home, env=self.environment(), stdout=log, stderr=log)
        self.enterContext(process)
        self.addCleanup(process.kill)

    def dig(self, port: int, *question: str) -> str:
        command = [require("dig", package="bind9-dnsutils"), "@127.0.0.1", "-p", str(port), "+tries=1", *question]
        return subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False).stdout

    def test_services_resolve_after_other_names_were_denied(self) -> None:
        """Unbound does not conclude from the root's denial of a name that no service exists."""
        until("Unbound forwards", lambda: "10.2.0.1" in self.dig(self.resolver, "web.service.internal"))
        for name in ("printer.internal", "internal", "example.lan"):
            self.assertIn("NXDOMAIN", self.dig(self.resolver, name))
        self.assertIn("10.2.0.2", self.dig(self.resolver, "db.service.internal"))
