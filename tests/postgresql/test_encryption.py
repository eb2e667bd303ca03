"""Encryption at rest with the data, the log and the CA in PostgreSQL."""

from pathlib import Path

from tests.postgresql.membercase import DisklessProcess, LogInStorageCase
from tests.support.security.encryption import NEW, OLD, beginning
from tests.support.servers.cases.encryption import SECRETS, EncryptionCase
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.cases.standby import standby_options
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import connect


class EncryptionTests(EncryptionCase, LogInStorageCase):
    def test_existing_data(self) -> None:
        """No table or its file keeps a secret or the former key, and the commands take the key."""
        (member,) = self.start(DisklessProcess, options=self.options(), plaintext=True)
        self.switch_on_and_change(member)
        member.kill9()
        content = self.table_files()
        with connect(self.database.url) as connection:
            self.assertEqual(set(connection.execute("SELECT value FROM keys")), {("encrypted",)})
        hidden = *SECRETS, b"PRIVATE KEY", beginning(OLD)
        self.assertEqual([each for each in (*hidden, beginning(NEW)) if each in content], [beginning(NEW)])
        self.tkv("storage", "check", self.url(), self.keys(NEW))
        member.start()
        self.assert_has(member, "plain", "old", "new")
        member.stop()
        copy = f"sqlite:///{self.directory}/copy.db"
        self.tkv("storage", "copy", self.url(), copy, f"--data-dir={member.directory}/data", self.keys(NEW))
        member.options = (f"--storage={copy}", self.keys(NEW))
        member.start()
        self.assert_has(member, "plain", "old", "new")

    def test_older_transaction(self) -> None:
        """Erasing waits for a transaction that can see the plain rows, because VACUUM FULL would keep them."""
        (member,) = self.start(DisklessProcess, options=self.options(), plaintext=True)
        self.write_secrets(member, "plain")
        member.stop()
        member.options += (self.keys(OLD),)
        asking = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND query ~ '^SELECT coal.*held'"
        with connect(self.database.url) as older, connect(self.database.url) as connection:
            older.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            older.execute("SELECT 1")
            member.start()
            until("the member looks for older transactions", lambda: connection.execute(asking).fetchone())
            older.execute("COMMIT")
        self.wait_for_key(member, OLD)
        content = self.table_files()
        self.assertEqual([each for each in SECRETS if each in content], [])

    def table_files(self) -> bytes:
        with connect(self.database.url) as connection:
            connection.execute("CHECKPOINT")
            (home,) = connection.execute("SHOW data_directory").fetchone()
            files = "SELECT pg_relation_filepath(oid) FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 't', 'i')"
            return b"".join(Path(home, name).read_bytes() for (name,) in connection.execute(files))

    def test_standby(self) -> None:
        """A standby takes over with the values and the CA, although the key has changed while it waited."""
        options = (*standby_options(self.database), self.keys(OLD))
        first, second = (OwnCertificatesProcess(self.directory / name, None, options) for name in ("one", "two"))
        for each in (first, second):
            self.addCleanup(each.kill9)
        first.start()
        self.write_secrets(first, "old")
        self.wait_for_key(first, OLD)
        second.spawn()
        until("the standby has the keys", lambda: "loaded the keys in advance" in second.log_since())
        self.keys(NEW, OLD)
        self.wait_for_key(first, NEW)
        self.keys(NEW)
        self.write_secrets(first, "new")
        second.tls = first.tls
        first.kill9()
        second.wait_until_ready()
        self.assert_has(second, "old", "new")
        with connect(self.database.url) as connection:
            ((key,),) = connection.execute("SELECT key FROM certificate_authority")
        self.assertTrue(key.startswith(beginning(NEW)))
