"""Quotas stay with the data: in backups, copies and healed databases, also with encryption."""

from tests.support.clients.quotas import list_quotas, set_quota, use_of
from tests.support.clients.v3 import GatewayClient
from tests.support.security.encryption import OLD
from tests.support.servers.cases.encryption import EncryptionCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.production import ENCRYPTION, QUOTAS
from tests.support.storage.flips import flip_text
from twistedkv.errors import Code
from twistedkv.pb.methods import HASH
from twistedkv.pb.rpc_pb2 import AuthRoleAddRequest, PutRequest
from twistedkv.quotas.service import MAX_SUBJECT_BYTES

PREFIX = b"a\0\xff".ljust(MAX_SUBJECT_BYTES, b"/")


class StoredQuotaTests(EncryptionCase):
    not_preset = (ENCRYPTION, QUOTAS)

    def member(self, name: str, *options: str) -> ServerProcess:
        member = TwistedkvProcess(self.directory / name, None, options)
        self.addCleanup(member.kill9)
        return member

    def fill(self, member: ServerProcess) -> None:
        client = self.client(member)
        self.assertEqual(set_quota(client, prefix=PREFIX, keys=1).text, "")
        self.assertEqual(client.call(PutRequest(key=PREFIX + b"1", value=b"the value")).code, 0)

    def assert_full(self, member: ServerProcess) -> None:
        self.assertEqual(use_of(self.client(member), PREFIX), (1, len(PREFIX) + 10))
        gateway = GatewayClient(member)
        self.addCleanup(gateway.close)
        for client in (self.client(member), gateway):
            self.assertEqual(client.call(PutRequest(key=PREFIX + b"2")).code, Code.RESOURCE_EXHAUSTED)

    def restored(self, name: str, options: tuple[str, ...], *source: object) -> ServerProcess:
        member = self.member(name, *options)
        peers = f"--initial-cluster=m1={member.peer_url}", f"--initial-advertise-peer-urls={member.peer_url}"
        self.tkv("snapshot", "restore", *source, f"--data-dir={member.directory}/data", "--name=m1", *peers, *options)
        member.start()
        return member

    def check(self, *options: str) -> None:
        backups, saved = self.directory / "backups", self.directory / "saved"
        backups.mkdir()
        member = self.member("first", f"--backup-dir={backups}", *options)
        member.start()
        until("there is a snapshot", lambda: "wrote a backup" in member.log_since())
        self.assertEqual(self.client(member).call(PutRequest(key=b"before the quota")).code, 0)
        self.fill(member)
        self.tkv("snapshot", "save", saved, f"--endpoints={member.endpoint}", *options)
        member.stop()
        self.assert_full(self.restored("from-file", options, saved))
        self.assert_full(self.restored("from-log", options, backups))
        earlier = self.restored("earlier", options, backups, "--rev=2")
        self.assertEqual(list_quotas(self.client(earlier)).message.quotas, [])

        database, copy = (f"sqlite:///{member.directory}/data/{name}.db" for name in ("twistedkv", "copy"))
        self.tkv("storage", "copy", database, copy, *options)
        self.tkv("storage", "check", copy, *options)
        member.options += (f"--storage={copy}",)
        member.start()
        self.assert_full(member)

    def test_backups_and_copies(self) -> None:
        self.check()

    def test_with_encryption(self) -> None:
        self.check(self.keys(OLD))

    def test_repair(self) -> None:
        """A member whose record of a quota is damaged gets it back."""
        member = self.member("first")
        member.start()
        self.fill(member)
        member.stop()
        flip_text(member.directory / "data" / "twistedkv.db", b"twistedkvQuotas/")
        member.start()
        self.assertIn("healed", member.log_since())
        self.assert_full(member)

    def test_hashes(self) -> None:
        """A member that gets the quotas in a snapshot has the same hash of its whole database as the others."""
        options = "--snapshot-count=5", "--snapshot-catchup-entries=2"
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=options)
        cluster.start()
        first, _, late = cluster.members
        cluster.make_leader(first)
        # A snapshot always has an auth revision, which the other members store only after a change of users or roles.
        self.assertEqual(self.client(first).call(AuthRoleAddRequest(name="any")).text, "")
        self.assertEqual(set_quota(self.client(first), prefix=PREFIX, keys=9).text, "")
        late.stop()
        self.fill(first)
        for _ in range(30):
            self.assertEqual(self.client(first).call(PutRequest(key=b"other")).text, "")
        late.start()
        until("a snapshot is installed", lambda: "installed the snapshot" in late.log_since())
        self.assert_full(late)
        cluster.wait_until_equal()
        clients = [self.client(each) for each in cluster.members]

        def hashes() -> set[int]:
            return {HASH.decode(each.call_raw(HASH.path, b"")[2]).hash for each in clients}

        until("the hashes are equal", lambda: len(hashes()) == 1)
