"""How a member whose peer key is revoked learns that it was removed, over real TLS in memory."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.peernet import CLUSTER, Network
from tests.support.security.pki import ensure_certificates
from twistedkv.app.pki.cluster.records import id_of
from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ServerContext


def _settings(files: CertificateFiles, trusted: CertificateFiles) -> TLSConfig:
    return TLSConfig(str(files.peer.certificate), str(files.peer.key), str(trusted.ca.certificate))


class RemovalTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.ours = ensure_certificates(self.mktemp(), ())

    def is_told(self, server_files: CertificateFiles, cluster: int = CLUSTER) -> bool:
        """Whether member 2 believes that it was removed, after it has dialled a server that has revoked its key."""
        server = ServerContext(_settings(server_files, self.ours), Clock(), ("http/1.1",))
        server.revoke([id_of(read_certificate(self.ours.peer))])
        network = Network((server, ClientContext(_settings(self.ours, self.ours), Clock(), ("http/1.1",))))
        network.add(1, cluster)
        network.add(2).set_peer(1, [network.url(1)])
        network.run(1)
        self.assertTrue(network.dials)
        return bool(network.receivers[2].told_removed)

    def test_told(self) -> None:
        """A member of its cluster tells it."""
        self.assertTrue(self.is_told(self.ours))

    def test_strangers_are_not_believed(self) -> None:
        """A member believes neither a server from another CA, nor a member of another cluster with the same CA."""
        self.assertFalse(self.is_told(ensure_certificates(self.mktemp(), ())))
        self.assertFalse(self.is_told(self.ours, CLUSTER + 1))
