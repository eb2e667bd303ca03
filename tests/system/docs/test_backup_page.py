"""The commands in docs/backup.md and docs/reference/backup.md work.

The modules named ``test_worst_day`` run those for disaster recovery.
"""

import os
from datetime import UTC, datetime, timedelta

from tests.support.manual.documentation import Block, DocumentationCase, blocks, section
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S
from tests.support.servers.launchers.s3 import s3_client, start_s3


class BackupPageTests(DocumentationCase):
    def check_old_client(self, host: str, value: str = "hello") -> None:
        """Check that a certificate from before the restore reads the restored key."""
        files = "--cacert=saved-pki/ca.crt --cert=saved-pki/client.crt --key=saved-pki/client.key"
        command = f"tkv --endpoints=https://{host}:2379 {files} get greeting"
        self.run_block(Block("", "console", f"$ {command}\ngreeting\n{value}\n"))

    def test_from_a_file(self) -> None:
        """A member is saved and restored, and the same file becomes a cluster of three. Clients keep their access."""
        self.run_page(section("backup.md", "Back up and restore one member"))
        self.check_old_client("127.0.0.1")
        self.stop_servers()
        self.run_page(section("reference/backup.md", "Restore several members from a file"))
        self.check_old_client("127.0.0.3")

    def test_point_in_time_recovery(self) -> None:
        """Automatic backups pass the verification, and restore a value that no snapshot contains."""
        self.run_page(section("backup.md", "Back up and restore one member"))
        self.run_page(section("backup.md", "Enable automatic backups"))
        until("a backup is written", lambda: any(self.directory.glob("backups/*.db")), HANG_S)
        self.run_page(section("backup.md", "Verify your backups"))
        self.run_block(Block("", "sh", "tkv put greeting wanted\n"))
        wanted = datetime.now(UTC) + timedelta(seconds=2)
        until("that time has passed", lambda: datetime.now(UTC) > wanted + timedelta(seconds=1))
        self.run_block(Block("", "sh", "tkv put greeting mistake\n"))
        until("the changes are saved", lambda: any(self.directory.glob("backups/changes/*/0*.gz")), HANG_S)
        time = f"{wanted:%Y-%m-%dT%H:%M:%SZ}"
        keys = section("backup.md", "Recover individual keys").replace("1 minute ago", time)
        self.run_page(keys.replace("tkv revert", "tkv revert --yes"))
        self.check_old_client("127.0.0.1", "wanted")
        self.run_block(Block("", "sh", "tkv put greeting mistake\n"))
        self.run_page(section("backup.md", "Point-in-time recovery").replace("1 minute ago", time))
        self.check_old_client("127.0.0.1", "wanted")

    def test_s3(self) -> None:
        """The server and tkv use the key in s3.env, and a backup reaches the bucket."""
        start_s3(self)
        bucket = s3_client()
        variables, start, listing = blocks(section("backup.md", "Store backups in S3"))
        text = variables.code.replace("your-key-id", "access").replace("your-secret-key", "secret")
        (self.directory / "s3.env").write_text(text.replace("https://s3.example.com", os.environ["AWS_ENDPOINT_URL"]))
        self.run_block(Block("", "sh", "export AWS_SECRET_ACCESS_KEY=wrong\n"))
        self.run_block(start)

        def has_snapshot() -> bool:
            return any(".db" in each["Key"] for each in bucket.list_objects_v2(Bucket="backups")["Contents"])

        until("a backup is written", has_snapshot, HANG_S)
        self.run_block(listing)
