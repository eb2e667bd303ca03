"""Backups in a real S3 server. One test, because the server takes seconds to start."""

import os
from datetime import UTC, datetime, timedelta

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.security.encryption import MARKER, OLD, write_keys
from tests.support.servers.cases.clustercase import ClusterCase
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.servers.launchers.production import AUTHENTICATION, ENCRYPTION
from tests.support.servers.launchers.s3 import BACKUP_URL, s3_client, start_s3
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.s3 import UPLOAD_BYTES, S3Store
from twistedkv.server.backup.store import BackupError
from twistedkv.storage.encryption.streams import MAGIC


class BucketTests(ClusterCase):
    not_preset = (AUTHENTICATION, ENCRYPTION)

    def snapshot(self, *arguments: str, status: int = 0, **variables: str) -> str:
        ended = run(TWISTEDKVCTL, ("snapshot", *arguments), {**os.environ, **variables}, ROOT)
        output = (ended.stdout + ended.stderr).decode()
        self.assertEqual((ended.status, "Traceback" in output), (status, False), output)
        return output

    def test_a_bucket(self) -> None:
        """A member and all commands work with a bucket and encryption, large objects arrive, mistakes are explained."""
        start_s3(self)
        self.cluster = self.cluster_of(TwistedkvProcess, options=("--backup-dir", BACKUP_URL), secure=False)
        self.cluster.start()
        (member,) = self.cluster.members
        until("there is a snapshot", lambda: bool(BackupArchive(S3Store(BACKUP_URL), None).backups()))
        self.cluster.ctl("put", "k", "first")
        for target in (
            ("s3://backups/manual", "--keep=1"),
            ("s3://backups/manual/", "--keep=1"),
            ("s3://backups/a.db",),
        ):
            self.snapshot("save", *target, "--endpoints", member.endpoint)
        self.assertEqual(len(BackupArchive(S3Store("s3://backups/manual"), None).backups()), 1)
        self.assertEqual(*(self.snapshot("status", f"s3://backups/{each}").split()[:5] for each in ("manual", "a.db")))
        self.check_a_prefix_like_a_file(member.endpoint)
        self.cluster.ctl("put", "k", "second")
        self.cluster.ctl("put", "k", "mistake")
        self.cluster.ctl("compact", "4")
        revert = (
            "revert",
            "k",
            "--to=2",
            "--from-backup=s3://backups/manual",
            "--dry-run",
            "--endpoints",
            member.endpoint,
        )
        self.assertIn(b"+ first", run(TWISTEDKVCTL, revert, os.environ, ROOT).stdout)
        member.stop()
        self.assertIn("(revision 4)", self.snapshot("list", BACKUP_URL))

        self.cluster = self.cluster_of(TwistedkvProcess)
        (member,) = self.cluster.members
        places = ("--initial-advertise-peer-urls", member.peer_url, "--data-dir", str(member.directory / "data"))
        self.snapshot(
            "restore",
            BACKUP_URL,
            "--rev=3",
            "--name",
            member.name,
            "--initial-cluster",
            member.initial_cluster,
            *places,
        )
        member.start()
        self.assertEqual(self.value_at(member, "k"), "second")

        self.assertIn("create the bucket", self.snapshot("status", "s3://missing/a.db", status=1))
        self.assertIn(
            "AWS_SECRET_ACCESS_KEY", self.snapshot("list", BACKUP_URL, status=1, AWS_SECRET_ACCESS_KEY="wrong")
        )
        self.assertIn(
            "AWS_CA_BUNDLE", self.snapshot("list", BACKUP_URL, status=1, AWS_CA_BUNDLE=str(self.cluster.tls.ca))
        )
        self.check_encryption()
        self.check_large_objects()  # last, because SeaweedFS holds up large uploads in its first 15 s

    def check_a_prefix_like_a_file(self, endpoint: str) -> None:
        prefix, data = "s3://backups/etcd.db", f"--data-dir={self.directory / 'from-prefix'}"
        self.snapshot("save", prefix, "--keep=2", "--endpoints", endpoint)
        self.assertIn(f"Reading {prefix}/twistedkv-", self.snapshot("status", prefix))
        self.assertIn("--at", self.snapshot("restore", "s3://backups/a.db", "--at=now", data, status=128))
        self.assertIn("(revision 2)", self.snapshot("restore", prefix, "--at=now", data))

    def check_encryption(self) -> None:
        place, key = "s3://backups/secret", write_keys(self.directory / "keys", OLD)
        first = OwnCertificatesProcess(self.directory / "first", None, (key, f"--backup-dir={place}"))
        second = OwnCertificatesProcess(self.directory / "second", None, (key,))
        for each in (first, second):
            self.addCleanup(each.kill9)
        first.start()
        until("there is a snapshot", lambda: "wrote a backup" in first.log_since())
        self.assertEqual(self.ask(first, PutRequest(key=b"k", value=MARKER)).code, 0)
        moment = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
        self.snapshot("save", f"{place}/saved.db", f"--endpoints=http://{first.address}", key)
        until("that moment has passed", lambda: datetime.now(UTC) > moment + timedelta(milliseconds=1))
        self.assertEqual(self.ask(first, PutRequest(key=b"k", value=b"mistake")).code, 0)
        first.stop()

        client = s3_client()
        found = client.list_objects_v2(Bucket="backups", Prefix="secret/")["Contents"]
        objects = [
            client.get_object(Bucket="backups", Key=each["Key"])["Body"].read() for each in found if each["Size"]
        ]
        self.assertGreaterEqual(len(objects), 3)  # two snapshots, and changes
        self.assertEqual({(each.startswith(MAGIC), MARKER in each) for each in objects}, {(True, False)})

        peers = f"--initial-cluster=m1={second.peer_url}", f"--initial-advertise-peer-urls={second.peer_url}"
        restore = "restore", place, f"--at={moment}", f"--data-dir={second.data}", "--name=m1", *peers
        self.assertIn("--encryption-key-file", self.snapshot(*restore, status=1))
        self.snapshot(*restore, key)
        second.start()
        second.tls = first.tls  # the client keeps its certificate and its CA
        self.assertEqual([pair.value for pair in self.ask(second, RangeRequest(key=b"k")).message.kvs], [MARKER])

    def check_large_objects(self) -> None:
        def failing():
            yield from parts
            raise BackupError("the disk has failed")

        archive, parts = BackupArchive(S3Store("s3://backups/large"), None), [os.urandom(UPLOAD_BYTES), b"end"]
        archive.write("whole.gz", parts)
        self.assertTrue(b"".join(archive.read("whole.gz")) == b"".join(parts))
        self.assertRaises(BackupError, archive.write, "half.gz", failing())
        self.assertEqual(archive.store.names(), ["whole.gz"])
        self.assertFalse(s3_client().list_multipart_uploads(Bucket="backups").get("Uploads"))
