"""Published configurations of etcd start twistedkv, with the same effect.

Only ports and directories are changed; see :class:`~tests.support.servers.launchers.command.CommandProcess`.
"""

import shlex
import ssl
from pathlib import Path
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.etcdctl import EtcdctlCommand, run
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import HANG_S

_CLIENTS_TLS = "--cert-file=@K/server.crt --key-file=@K/server.key --client-cert-auth=true --trusted-ca-file=@K/ca.crt"
_PEERS_TLS = (
    "--peer-cert-file=@K/peer.crt --peer-key-file=@K/peer.key --peer-client-cert-auth=true "
    "--peer-trusted-ca-file=@K/ca.crt"
)
_CLIENT_URLS = "--listen-client-urls=https://127.0.0.1:@C --advertise-client-urls=https://127.0.0.1:@C"
_PEER_URLS = "--listen-peer-urls=https://127.0.0.1:@P --initial-advertise-peer-urls=https://127.0.0.1:@P"
_SECURE = f"--data-dir=@D {_CLIENTS_TLS} {_PEERS_TLS} {_CLIENT_URLS} {_PEER_URLS}"
# This variable is added to setups in which only the default peer port has to be changed.
_PEERS_ELSEWHERE = "TWISTEDKV_LISTEN_PEER_URLS=https://127.0.0.1:@P"

_INSECURELY = "serving {} traffic insecurely; this is strongly discouraged! Anyone on the network can read and change"
_ANYONE = "anyone who can reach http://0.0.0.0:"


class PublishedTests(SynchronousTestCase):
    def start(self, arguments: str, variables: str = "", *, tls: bool = True) -> CommandProcess:
        """Start a member, and put a key with etcdctl."""
        environment = dict(line.split("=", 1) for line in variables.split())
        server = CommandProcess(Path(self.mktemp()), shlex.split(arguments), environment, tls=tls)
        server.start()
        self.addCleanup(server.stop)
        put = run(server, EtcdctlCommand(("put", "key", "value")))
        self.assertEqual((put.status, put.stdout), (0, "OK\n"), put.stderr)
        return server

    def assert_warnings(self, server: CommandProcess, *beginnings: str) -> None:
        """Check that each of these is the beginning of one warning, and that there are no others."""
        warnings = sorted(server.warnings())
        self.assertEqual(len(warnings), len(beginnings), warnings)
        for warning, beginning in zip(warnings, sorted(beginnings), strict=True):
            self.assertTrue(warning.startswith(beginning), warning)

    def members(self, server: CommandProcess) -> str:
        return run(server, EtcdctlCommand(("member", "list"))).stdout

    def metrics(self, server: CommandProcess, scheme: str) -> str:
        context: ssl.SSLContext | None = None
        if scheme == "https":
            context = server.certificates.client_context()
        with urlopen(
            f"{scheme}://127.0.0.1:{server.metrics_port}/metrics", timeout=HANG_S, context=context
        ) as response:
            return str(response.read(), "utf-8")

    def test_kubeadm_with_3_5(self) -> None:
        """The static pod that kubeadm writes for etcd 3.5."""
        server = self.start(
            f"{_SECURE} --name=controlplane --initial-cluster=controlplane=https://127.0.0.1:@P --snapshot-count=10000 "
            "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s "
            "--listen-metrics-urls=http://127.0.0.1:@M"
        )
        self.assertIn("started, controlplane, https://ADDRESS, https://ADDRESS, false", self.members(server))
        self.assertIn("etcd_server_has_leader 1", self.metrics(server, "http"))
        self.assert_warnings(server)

    def test_kubeadm_with_3_6(self) -> None:
        """The static pod that kubeadm writes for etcd 3.6."""
        server = self.start(
            f"{_SECURE} --name=cp --initial-cluster=cp=https://127.0.0.1:@P --snapshot-count=10000 "
            "--feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s "
            "--listen-metrics-urls=http://127.0.0.1:@M"
        )
        self.assertIn("etcd_server_has_leader 1", self.metrics(server, "http"))
        self.assert_warnings(server)

    def test_talos(self) -> None:
        """Talos 1.12."""
        server = self.start(
            f"{_SECURE} --name=talos-x --initial-cluster=talos-x=https://127.0.0.1:@P --initial-cluster-state=new "
            "--auto-tls=false --peer-auto-tls=false --experimental-compact-hash-check-enabled=true "
            "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s",
            "ETCD_CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,"
            "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,"
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        )
        self.assert_warnings(server)

    def test_openshift(self) -> None:
        """The pod of OpenShift's cluster-etcd-operator."""
        server = self.start(
            "--logger=zap --log-level=info --experimental-initial-corrupt-check=true --snapshot-count=10000 "
            f"{_PEER_URLS} {_CLIENTS_TLS} {_PEERS_TLS} --advertise-client-urls=https://127.0.0.1:@C "
            "--listen-client-urls=https://127.0.0.1:@C,unixs://127.0.0.1:0 --metrics=extensive "
            "--listen-metrics-urls=https://127.0.0.1:@M --data-dir=@D",
            """
            ETCD_NAME=master0
            ETCD_INITIAL_CLUSTER=master0=https://127.0.0.1:@P
            ETCD_HEARTBEAT_INTERVAL=100
            ETCD_ELECTION_TIMEOUT=1000
            ETCD_QUOTA_BACKEND_BYTES=8589934592
            ETCD_CIPHER_SUITES=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
            ETCD_SOCKET_REUSE_ADDRESS=true
            ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION=200ms
            ETCD_EXPERIMENTAL_MAX_LEARNERS=3
            ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s
            ETCD_ENABLE_PPROF=true
            ETCD_TLS_MIN_VERSION=TLS1.2
            """,
        )
        self.assertTrue((server.working_directory / "127.0.0.1:0").is_socket())
        metrics = self.metrics(server, "https")
        self.assertIn("etcd_server_quota_backend_bytes 8589934592", metrics)
        self.assertIn("grpc_server_handling_seconds", metrics)
        self.assert_warnings(
            server,
            *("ETCD_SOCKET_REUSE_ADDRESS has no effect", "ETCD_ENABLE_PPROF has no effect"),
            "ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION has no effect",
        )
        for number in range(3):
            added = run(
                server,
                EtcdctlCommand(
                    ("member", "add", f"l{number}", "--learner", f"--peer-urls=https://127.0.0.1:{number + 1}")
                ),
            )
            self.assertEqual(added.status, 0, added.stderr)

    def test_milvus(self) -> None:
        """Milvus's docker-compose.yml."""
        server = self.start(
            "-advertise-client-urls=http://127.0.0.1:@C -listen-client-urls http://0.0.0.0:@C --data-dir @D",
            f"""
            ETCD_AUTO_COMPACTION_MODE=revision
            ETCD_AUTO_COMPACTION_RETENTION=1000
            ETCD_QUOTA_BACKEND_BYTES=4294967296
            ETCD_SNAPSHOT_COUNT=50000
            {_PEERS_ELSEWHERE}
            """,
            tls=False,
        )
        self.assert_warnings(server, _ANYONE, _INSECURELY.format("client"))

    def test_kubespray(self) -> None:
        """kubespray's etcd.env."""
        server = self.start(
            "",
            """
            ETCD_DATA_DIR=@D
            ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:@C
            ETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:@P
            ETCD_INITIAL_CLUSTER_STATE=new
            ETCD_METRICS=basic
            ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:@C
            ETCD_ELECTION_TIMEOUT=5000
            ETCD_HEARTBEAT_INTERVAL=250
            ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
            ETCD_LISTEN_PEER_URLS=https://127.0.0.1:@P
            ETCD_NAME=etcd1
            ETCD_PROXY=off
            ETCD_INITIAL_CLUSTER=etcd1=https://127.0.0.1:@P
            ETCD_AUTO_COMPACTION_RETENTION=8
            ETCD_SNAPSHOT_COUNT=100000
            ETCD_TRUSTED_CA_FILE=@K/ca.crt
            ETCD_CERT_FILE=@K/server.crt
            ETCD_KEY_FILE=@K/server.key
            ETCD_CLIENT_CERT_AUTH=true
            ETCD_PEER_TRUSTED_CA_FILE=@K/ca.crt
            ETCD_PEER_CERT_FILE=@K/peer.crt
            ETCD_PEER_KEY_FILE=@K/peer.key
            ETCD_PEER_CLIENT_CERT_AUTH=True
            """,
        )
        self.assertIn("started, etcd1, ", self.members(server))
        self.assert_warnings(server)

    def test_vitess(self) -> None:
        """Vitess's etcd-up.sh."""
        server = self.start(
            "--data-dir @D --listen-client-urls http://127.0.0.1:@C --advertise-client-urls http://127.0.0.1:@C",
            _PEERS_ELSEWHERE,
            tls=False,
        )
        self.assert_warnings(server)

    def test_docker_guide(self) -> None:
        """The guide for containers in etcd's documentation."""
        server = self.start(
            "--name s1 --data-dir @D --listen-client-urls http://0.0.0.0:@C --advertise-client-urls http://0.0.0.0:@C "
            "--listen-peer-urls http://0.0.0.0:@P --initial-advertise-peer-urls http://0.0.0.0:@P "
            "--initial-cluster s1=http://0.0.0.0:@P --initial-cluster-token tkn --initial-cluster-state new "
            "--log-level info --logger zap --log-outputs stderr",
            tls=False,
        )
        self.assert_warnings(server, _ANYONE, _INSECURELY.format("client"), _INSECURELY.format("peer"))

    def test_procfile(self) -> None:
        """The Procfile in etcd's repository."""
        server = self.start(
            "--name infra1 --listen-client-urls http://127.0.0.1:@C --advertise-client-urls http://127.0.0.1:@C "
            "--listen-peer-urls http://127.0.0.1:@P --initial-advertise-peer-urls http://127.0.0.1:@P "
            "--initial-cluster-token etcd-cluster-1 --initial-cluster infra1=http://127.0.0.1:@P "
            "--initial-cluster-state new --enable-pprof --logger=zap --log-outputs=stderr --data-dir=@D",
            tls=False,
        )
        self.assert_warnings(server, "--enable-pprof has no effect")

    def test_yaml(self) -> None:
        """A file for --config-file with all commonly used keys."""
        server = CommandProcess(Path(self.mktemp()), ["--config-file", "@D.yml"], tls=True)
        (server.directory / "data.yml").write_text(server.fill_in(_YAML))
        server.start()
        self.addCleanup(server.stop)
        self.assertIn("started, default, https://ADDRESS, https://ADDRESS, false", self.members(server))
        self.assert_warnings(server)


_YAML = """
name: default
data-dir: @D
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: https://127.0.0.1:@P
listen-client-urls: https://127.0.0.1:@C
advertise-client-urls: https://127.0.0.1:@C
initial-cluster: default=https://127.0.0.1:@P
initial-advertise-peer-urls: https://127.0.0.1:@P
client-transport-security:
  cert-file: @K/server.crt
  key-file: @K/server.key
  client-cert-auth: true
  trusted-ca-file: @K/ca.crt
  auto-tls: false
peer-transport-security:
  {cert-file: @K/peer.crt, key-file: @K/peer.key, client-cert-auth: true, trusted-ca-file: @K/ca.crt}
log-level: info
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: "1"
"""
