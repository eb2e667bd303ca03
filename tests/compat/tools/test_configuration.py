"""Configuration files and flags of etcd 3.7 mean the same to twistedkv."""

import re
import subprocess
import urllib.request

from tests.support.etcd import V3_7, etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TwistedkvProcess

_FILE = """\
name: {name}
data-dir: {directory}/data
listen-client-urls: {endpoint},unix://{directory}/kv.sock
advertise-client-urls: {endpoint}
listen-peer-urls: {peer}
initial-advertise-peer-urls: {peer}
initial-cluster: {name}={peer}
feature-gates: "CompactHashCheck=true,StopGRPCServiceOnDefrag=false"
compact-hash-check-time: 30000000000
corrupt-check-time: 90000000000
watch-progress-notify-interval: 5000000000
grpc-keepalive-interval: 7200000000000
snapshot-count: 10000
snapshot-catchup-entries: 5000
max-learners: 2
log-format: json
log-outputs: [default]
auto-compaction-retention: "1"
discovery-config:
  token: ""
  client:
    endpoints: []
    dial-timeout: 2000000000
    max-request-bytes: 0
    secure: {{insecure-transport: true, server-name: ""}}
client-transport-security: {{cert-file: , allowed-hostname: []}}
socket-options: {{reuse-port: false, reuse-address: false}}
"""


class _WithFile(ServerProcess):
    """A server whose only option is a file."""

    def _shared_options(self) -> list[str]:
        places = {"name": self.name, "directory": self.directory, "endpoint": self.endpoint, "peer": self.peer_url}
        path = self.directory / "config.yml"
        path.write_text(_FILE.format(**places))
        return ["--config-file", str(path), *self.options]


class Etcd(_WithFile, EtcdProcess):
    version = V3_7


class Ours(_WithFile, TwistedkvProcess):
    pass


class EtcdWithFlags(EtcdProcess):
    version = V3_7


class ConfigurationTests(ServerCase):
    def test_both_servers_start_with_the_same_file(self) -> None:
        """Both servers start with the same file, serve a Unix socket, and have the same feature gates."""
        gates = []
        for server in self.start(Etcd, Ours, plaintext=True):
            endpoint = f"--endpoints=unix://{server.directory}/kv.sock"
            command = [str(etcd_binary("etcdctl", V3_7)), endpoint, "put", "k", "v"]
            self.assertEqual(subprocess.run(command, capture_output=True, text=True, check=True).stdout, "OK\n")
            with urllib.request.urlopen(f"{server.endpoint}/metrics", timeout=10) as answer:
                gates.append(re.findall(r"(?m)^etcd_server_feature_enabled.*", answer.read().decode()))
        self.assertIn('etcd_server_feature_enabled{name="CompactHashCheck",stage="ALPHA"} 1', gates[0])
        self.assertEqual(*gates)

    def test_same_flags_are_refused(self) -> None:
        """Both servers refuse unknown gates, gates without a value, and an interval of 0."""
        for options in (
            ("--feature-gates=CompactHashChek=true",),
            ("--feature-gates=CompactHashCheck",),
            ("--feature-gates=CompactHashCheck=maybe",),
            ("--compact-hash-check-time=0s",),
            ("--corrupt-check-time=5",),
            ("--log-format=xml",),
        ):
            for kind in (EtcdWithFlags, TwistedkvProcess):
                server = kind(self.directory / kind.label, options=options)
                server.directory.mkdir(exist_ok=True)
                self.assertIn(server.run_to_end().returncode, (1, 2), options)
