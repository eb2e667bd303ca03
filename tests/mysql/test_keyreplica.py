"""The copy of the keys that a standby has, beside a member of the test that changes the database."""

from tests.mysql.logcase import OnServer
from tests.support.servers.cases.keyreplica import KeyReplicaMixin


class KeyReplicaTests(KeyReplicaMixin, OnServer):
    """On this server."""
