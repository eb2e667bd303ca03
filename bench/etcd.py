"""The etcd that the benchmarks compare with."""

from functools import cached_property

from tests.support.etcd import V3_7
from tests.support.servers.launchers.processes import EtcdProcess, free_ports


class TwoPortEtcdProcess(EtcdProcess):
    """etcd 3.7 with separate ports for gRPC and HTTP. If they share one, TLS makes gRPC slower."""

    version = V3_7

    @cached_property
    def http_port(self) -> int:
        return free_ports(1)[0]

    def _command(self) -> list[str]:
        url = f"{'https' if self.tls else 'http'}://{self.host}:{self.http_port}"
        return [*super()._command(), "--listen-client-http-urls", url]
