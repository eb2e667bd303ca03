"""A member of twistedkv and one of etcd, each with a certificate that it has created itself."""

from tests.support.servers.cases.commandpair import PairCase
from tests.support.servers.launchers.command import CommandProcess, EtcdCommandProcess
from tests.support.servers.launchers.production import AUTHENTICATION, QUOTAS


class AutoTLSTests(PairCase):
    not_preset = (AUTHENTICATION, QUOTAS)

    def test_auto_tls(self) -> None:
        """With --auto-tls and --peer-auto-tls, members verify neither each other nor clients, as in etcd."""
        kinds = {"one": CommandProcess, "two": EtcdCommandProcess}
        one, two = (self.member(kind, name, "--auto-tls", "--peer-auto-tls") for name, kind in kinds.items())
        self.found(one, two, flags=("--insecure-skip-tls-verify",))  # the client's certificate is unknown to them, too
