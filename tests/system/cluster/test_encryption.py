"""Encryption at rest in real members with SQLite."""

import sqlite3
from contextlib import closing

from tests.support.security.encryption import NEW, OLD, beginning, files_with, keyring
from tests.support.security.pki import ensure_certificates
from tests.support.servers.cases.encryption import SECRETS, EncryptionCase
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.servers.launchers.production import ENCRYPTION
from twistedkv.pb.rpc_pb2 import PutRequest


class EncryptionTests(EncryptionCase):
    not_preset = (ENCRYPTION,)

    def test_existing_data(self) -> None:
        """No file keeps a secret or the former key, and a wrong key is one line."""
        (member,) = self.start(TwistedkvProcess, plaintext=True)
        self.switch_on_and_change(member)
        member.kill9()
        self.assertEqual(files_with(member.directory, *SECRETS, beginning(OLD)), [])
        self.keys(OLD)
        ended = member.run_to_end()
        self.assertNotEqual(ended.returncode, 0)
        self.assertIn(keyring(NEW).current, ended.stderr)
        self.assertNotIn("Traceback", ended.stderr)
        self.tkv("storage", "check", f"sqlite:///{member.directory}/data/twistedkv.db", self.keys(NEW))
        member.start()
        self.assert_has(member, "plain", "old", "new")

    def test_backups(self) -> None:
        """Snapshots and changes hide their secrets, and a restore has the data and the CA, also after a new key."""
        backups, option = self.directory / "backups", self.keys(OLD)
        backups.mkdir()
        member = TwistedkvProcess(self.directory / "first", None, (option, f"--backup-dir={backups}"))
        self.addCleanup(member.kill9)
        authority = member.directory / "data" / "pki"
        ensure_certificates(authority)
        member.start()
        until("there is a snapshot", lambda: "wrote a backup" in member.log_since())
        before = member.log_bytes
        self.keys(NEW, OLD)
        until("the new key has a snapshot", lambda: "wrote a backup" in member.log_since(before))
        self.keys(NEW)
        self.write_secrets(member, "shipped")
        self.tkv("snapshot", "save", self.directory / "saved", f"--endpoints={member.endpoint}", option)
        member.stop()
        self.tkv("snapshot", "status", self.directory / "saved", option)
        restored = TwistedkvProcess(self.directory / "second", None, (option,))
        self.addCleanup(restored.kill9)
        peers = f"--initial-cluster=m1={restored.peer_url}", f"--initial-advertise-peer-urls={restored.peer_url}"
        self.tkv("snapshot", "restore", backups, f"--data-dir={restored.directory}/data", "--name=m1", *peers, option)
        key = (authority / "ca.key").read_bytes()
        self.assertEqual((restored.directory / "data" / "pki" / "ca.key").read_bytes(), key)
        self.assertEqual(files_with(self.directory, *SECRETS) + files_with(backups, key.splitlines()[1]), [])
        restored.start()
        self.assert_has(restored, "shipped")
        self.assertNotIn("encrypting all data", restored.log_since())

    def test_a_snapshot_from_the_leader(self) -> None:
        """A member that is too far behind installs one by way of encrypted files, and again after values were moved."""
        options = self.keys(OLD), "--snapshot-count=5", "--snapshot-catchup-entries=2"
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=options)
        start_together(cluster.members)
        first, _, late = cluster.members
        late.stop()
        names = [f"key{number}" for number in range(10)]
        until("there is a leader", lambda: self.client(first).call(PutRequest(key=b"a")).code == 0)
        for name in names:
            self.write_secrets(first, name)
        late.start()
        self.assert_has(late, *names)
        self.assertTrue(any("a snapshot at index" in each.log_since() for each in cluster.members))
        late.stop()
        with closing(sqlite3.connect(late.directory / "data" / "twistedkv.db")) as connection, connection:
            moved = "(SELECT value FROM revisions ORDER BY revision LIMIT 1)"
            connection.execute(f"UPDATE revisions SET value = {moved}, checksum = NULL")
        late.start()
        self.assert_has(late, *names)
        self.assertEqual(files_with(self.directory, *SECRETS), [])
