"""A member that keeps its quotas in a database server."""

from tests.support.clients.quotas import list_quotas, set_quota
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.errors import Code
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.quotas.service import MAX_SUBJECT_BYTES

_LONG = (bytes(range(256)) + bytes(reversed(range(256))))[: MAX_SUBJECT_BYTES - 1]
# A collation for text would take some of them for equal, and an index of leading bytes the two long ones.
_PREFIXES = (b"", b"a", b"A", b"a ", b"a\0", "ä".encode(), b"\xff", _LONG + b"\0", _LONG + b"\xff")


class StoredQuotaCase(ServerCase):
    """Has no tests."""

    def check_prefixes(self, url: str) -> None:
        """Prefixes of any bytes and of the greatest length have quotas of their own after a restart."""
        (member,) = self.start(TwistedkvProcess, options=(f"--storage={url}",), plaintext=True)
        limits = {prefix: 100 + number for number, prefix in enumerate(_PREFIXES)} | {_PREFIXES[-1]: 0}
        client = self.client(member)
        for prefix, keys in limits.items():
            self.assertEqual(set_quota(client, prefix=prefix, keys=keys).text, "")
        member.stop()  # which writes to the database, so that the next start does not take them from the WAL
        member.start()
        client = self.client(member)
        self.assertEqual({each.quota.prefix: each.quota.keys for each in list_quotas(client).message.quotas}, limits)
        codes = [client.call(PutRequest(key=each)).code for each in _PREFIXES[-2:]]
        self.assertEqual(codes, [Code.OK, Code.RESOURCE_EXHAUSTED])
