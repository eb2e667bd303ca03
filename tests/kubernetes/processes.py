"""Kubernetes' servers as child processes, with the interface of the tests' other servers.

All programs share one CA, and everybody with a certificate of it may do everything. Nothing listens on another address
than 127.0.0.1.
"""

import json
from collections.abc import Sequence
from pathlib import Path

from tests.kubernetes.programs import program
from tests.support.servers.launchers.cluster import ClusterOfProcesses
from tests.support.servers.launchers.processes import ServerProcess, TLSFiles

_FAST_CLIENT = ("--kube-api-qps=1000", "--kube-api-burst=1000")  # 20 requests a second by default


class KubernetesProcess(ServerProcess):
    """A server of Kubernetes, which has its certificate and its health checks on one port."""

    health_path = "/readyz"

    def __init__(self, directory: Path, tls: TLSFiles, options: Sequence[str] = ()) -> None:
        super().__init__(directory, tls, options)
        self.certificates = tls

    def _command(self) -> list[str]:
        tls = self.certificates
        command = [str(program(self.label)), "--bind-address=127.0.0.1", f"--secure-port={self.port}"]
        command += [f"--tls-cert-file={tls.server_cert}", f"--tls-private-key-file={tls.server_key}"]
        return [*command, *self._own_options(), *self.options]

    def _own_options(self) -> list[str]:
        raise NotImplementedError


class ApiServerProcess(KubernetesProcess):
    """``kube-apiserver``.

    Args:
        store: the members of etcd or twistedkv, which have the same certificates.
    """

    label = "kube-apiserver"

    def __init__(
        self, directory: Path, tls: TLSFiles, store: Sequence[ServerProcess], options: Sequence[str] = ()
    ) -> None:
        super().__init__(directory, tls, options)
        self._store = store

    def _own_options(self) -> list[str]:
        tls = self.certificates
        return [
            f"--etcd-servers={','.join(member.endpoint for member in self._store)}",
            f"--etcd-cafile={tls.ca}",
            f"--etcd-certfile={tls.client_cert}",
            f"--etcd-keyfile={tls.client_key}",
            f"--client-ca-file={tls.ca}",
            "--authorization-mode=AlwaysAllow",
            f"--service-account-issuer={self.endpoint}",
            f"--service-account-key-file={tls.server_cert}",
            f"--service-account-signing-key-file={tls.server_key}",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",  # others refuse a loopback address
        ]


class ControllerManagerProcess(KubernetesProcess):
    """``kube-controller-manager``, with its usual controllers except the one that adds an object to each namespace."""

    label = "kube-controller-manager"
    health_path = "/healthz"

    def __init__(
        self, directory: Path, tls: TLSFiles, api_server: ApiServerProcess, options: Sequence[str] = ()
    ) -> None:
        super().__init__(directory, tls, options)
        self._api_server = api_server

    def _own_options(self) -> list[str]:
        tls = self.certificates
        return [
            f"--kubeconfig={kubeconfig(self.directory, self._api_server)}",
            "--controllers=*,-root-ca-certificate-publisher-controller",
            f"--service-account-private-key-file={tls.server_key}",
            f"--flex-volume-plugin-dir={self.directory}",  # it creates this directory, by default in /usr
        ]


def kubeconfig(directory: Path, api_server: ApiServerProcess) -> Path:
    """Write the configuration of a client of this API server into ``directory``, and return its path."""
    tls = api_server.certificates
    cluster = {"server": api_server.endpoint, "certificate-authority": str(tls.ca)}
    user = {"client-certificate": str(tls.client_cert), "client-key": str(tls.client_key)}
    path = directory / "kubeconfig"
    path.write_text(
        json.dumps(
            {
                "apiVersion": "v1",
                "kind": "Config",
                "clusters": [{"name": "test", "cluster": cluster}],
                "users": [{"name": "test", "user": user}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                "current-context": "test",
            }
        )
    )
    return path


class ControlPlane:
    """The members of a store, an API server and a controller manager.

    Args:
        directory: of everything that they keep.
        store: a cluster with certificates, which is not running.
        options: of the API server.
    """

    def __init__(self, directory: Path, store: ClusterOfProcesses, options: Sequence[str] = ()) -> None:
        assert store.tls is not None
        self.store = store
        self.api_server = ApiServerProcess(directory / "api-server", store.tls, store.members, options)
        self.controller_manager = ControllerManagerProcess(
            directory / "controller-manager", store.tls, self.api_server, _FAST_CLIENT
        )

    @property
    def running(self) -> bool:
        """Whether all processes are running."""
        return all(each.running for each in (*self.store.members, self.api_server, self.controller_manager))

    def start(self) -> None:
        """Start everything, and wait until it is ready."""
        self.store.start()
        self.api_server.start()
        self.controller_manager.start()

    def kill(self) -> None:
        """Kill all processes."""
        self.controller_manager.kill9()
        self.api_server.kill9()
        self.store.kill_all()
