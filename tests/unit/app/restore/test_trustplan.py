"""Whom a restored member trusts. The backups are made up, and the restores are those of the command."""

import shlex
import signal
import tempfile
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from cryptography import x509
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.clirunner import CliRunner, Result
from tests.support.security.encryption import NEW, OLD, files_with, keyring, write_keys
from tests.support.security.pki import ensure_certificates, issue_certificates, real_now
from tests.support.selection import slow
from tests.support.storage.databases import sqlite_at
from tests.support.storage.etcdfiles import buckets, saved
from twistedkv.app.pki.cluster.records import authorities_of, described, id_of
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate
from twistedkv.app.pki.files.signing import Issuer, is_signed_by
from twistedkv.cli.failures import SignalError
from twistedkv.cli.main import main
from twistedkv.config.load import load_config
from twistedkv.pb.certificates_pb2 import CLIENTS, STEADY, Authority, Issued, Progress, Record
from twistedkv.protocols.tls.issued import CA_NAME, DER, PEM, key_pem, names_its_user
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import PendingSnapshot
from twistedkv.server.backup.store import DirectoryStore
from twistedkv.server.backup.trust import TrustCopy, TrustFile, pki_files, write_trust
from twistedkv.server.snapshot import memberdata
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import FEATURE_LEVEL
from twistedkv.state.cluster.certificates import CertificateRegistry, key_of
from twistedkv.state.cluster.levels import CERTIFICATE_REGISTRY
from twistedkv.storage.backend import Bucket
from twistedkv.storage.encryption.database import encrypted

SERIES, LATER_SERIES = "a" * 16, "b" * 16
SHOP, THIEF = "5" * 64, "7" * 64
SEVERAL = ("--initial-cluster=a=https://192.0.2.1:2380,b=https://192.0.2.2:2380", "--name=a", "--address=192.0.2.1")


def authority(*issuers: Issuer, version: int = 1) -> Record:
    certificates = [each.certificate.public_bytes(DER) for each in issuers]
    stage = CLIENTS if len(issuers) > 1 else STEADY
    return Record(version=version, authority=Authority(certificates=certificates, stage=stage))


def client(key: str, *, is_revoked: bool = False) -> Record:
    return Record(version=1 + is_revoked, issued=Issued(key=key, name=key[0], is_revoked=is_revoked))


class RestoreCase(SynchronousTestCase):
    """The cluster has had the CA ``old`` at its snapshot, and the directory ``member`` is from that time."""

    is_encrypted = True

    def setUp(self) -> None:
        self.directory = Path(self.mktemp()).absolute()
        self.store, self.data = self.directory / "backups", self.directory / "data"
        self.store.mkdir(parents=True)
        self.pki = CertificateFiles.at(self.data / "pki")
        self.keyring = keyring(OLD) if self.is_encrypted else None
        self.keys = [write_keys(self.directory / "keys", OLD)] if self.is_encrypted else []
        self.old = Issuer.create(CA_NAME, real_now() - timedelta(days=2))
        self.new = Issuer.create(f"{CA_NAME} 2", real_now() - timedelta(days=1))
        self.member = self.pki_with("member", self.old)
        self.peer = described(read_certificate(ensure_certificates(self.member).peer))
        self.known = [Record(version=1, issued=self.peer), client(SHOP), client(THIEF)]
        progress = Record(version=1, progress=Progress(member=9, keys=[self.peer.key]))
        self.snapshot = self.add_snapshot(SERIES, authority(self.old), progress, *self.known)

    def pki_with(self, name: str, *issuers: Issuer) -> Path:
        directory = self.directory / name
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "ca.crt").write_bytes(b"".join(each.certificate.public_bytes(PEM) for each in issuers))
        (directory / "ca.key").write_bytes(b"".join(key_pem(each.key) for each in issuers))
        return directory

    def add_snapshot(self, series: str, *records: Record, time_s: int = 1000, revision: int = 7) -> Path:
        contents = buckets()
        contents[b"cluster"] = {**contents[b"cluster"], **{key_of(each): each.SerializeToString() for each in records}}
        backup = PendingSnapshot(time_s, time_s, revision, 0, 9, 9, series).as_backup(is_compressed=False)
        BackupArchive(DirectoryStore(self.store), self.keyring, self.member).write(backup.name, [saved(contents)])
        return self.store / backup.name

    def add_trust(self, pki: Path, *records: Record, last: int = 50, series: str = SERIES) -> Path:
        file = TrustFile(last, 9, series)
        copy = TrustCopy({key_of(each): each for each in records}, pki_files(pki), CERTIFICATE_REGISTRY)
        write_trust(BackupArchive(DirectoryStore(self.store), self.keyring), file, copy)
        return self.store / file.name

    def replace_authority(self, series: str = SERIES) -> Path:
        """The cluster replaces its CA and revokes the thief. Returns a member's directory from after that."""
        later = self.pki_with("later", self.new)
        self.add_trust(
            later, authority(self.new, version=5), *self.known, client(THIEF, is_revoked=True), series=series
        )
        return later

    def restore(self, *options: str, source: Path | None = None) -> Result:
        series = [] if source else [f"--series={SERIES}"]
        arguments = [str(source or self.store), f"--data-dir={self.data}", *series, *self.keys, *options]
        return CliRunner().invoke(main, ["snapshot", "restore", *arguments])

    def restored(self, *options: str, source: Path | None = None) -> CertificateRegistry:
        result = self.restore(*options, source=source)
        self.assertEqual(result.exit_code, 0, result.exception)
        self.said = result.output
        with closing(encrypted(sqlite_at(self.data / "twistedkv.db"), self.keyring)) as backend:
            backend.open()
            self.stored = backend.records(Bucket.CLUSTER)
            self.identity = backend.records(Bucket.MEMBERS)
        return CertificateRegistry(self.stored)

    def refusal(self, *options: str) -> str:
        """The error, which changes no file."""
        before = self.all_files()
        result = self.restore(*options)
        self.assertEqual((result.exit_code, self.all_files()), (1, before))
        return str(result.exception)

    def all_files(self) -> dict[Path, bytes | None]:
        return {each: each.read_bytes() if each.is_file() else None for each in self.directory.rglob("*")}

    def assert_trusts(self, register: CertificateRegistry, *issuers: Issuer) -> None:
        """Check that the register and the files have exactly these CAs, and the files their keys."""
        expected = [each.certificate for each in issuers]
        self.assertEqual(authorities_of(register.authority), expected)
        self.assertEqual(x509.load_pem_x509_certificates(self.pki.ca.certificate.read_bytes()), expected)
        self.assertEqual(self.pki.ca.key.read_bytes(), b"".join(key_pem(each.key) for each in issuers))


class EncryptedTests(RestoreCase):
    def test_trust_is_the_latest(self) -> None:
        """Old data gets the later CA and revocations. The old member is no peer any more, and is not waited for."""
        self.replace_authority()
        register = self.restored()
        self.assert_trusts(register, self.new)
        self.assertEqual(register.revoked, {THIEF, self.peer.key})
        self.assertEqual(set((self.data / "pki" / "revoked").read_text().split()), register.revoked)
        self.assertFalse(register.issued(SHOP).is_revoked)
        self.assertFalse(register.has_reported(9))
        self.assertEqual(int(self.stored[FEATURE_LEVEL]), CERTIFICATE_REGISTRY)

    def test_in_the_middle_of_a_replacement(self) -> None:
        """The stage is kept, and each key may come from another member. Root is signed for as any client."""
        both = authority(self.old, self.new, version=3)
        self.add_trust(self.pki_with("creator", self.old, self.new), both, last=50)
        self.add_trust(self.member, both, last=51)
        register = self.restored()
        self.assert_trusts(register, self.old, self.new)
        self.assertEqual(register.authority.stage, CLIENTS)
        root = x509.load_pem_x509_certificate((self.data / "pki" / "root.crt").read_bytes())
        self.assertTrue(is_signed_by(root, self.new.certificate))
        self.assertTrue(names_its_user(root.public_bytes(DER)))

    def test_lost_key_of_the_next_authority(self) -> None:
        """The operator learns which CA has no key."""
        self.add_trust(self.member, authority(self.old, self.new, version=3))
        self.restored()
        self.assertRegex(self.said, f"Warning: .*{id_of(self.new.certificate)[:8]}.* missing")

    def test_further_certificates(self) -> None:
        """A certificate without a key is one of the CA's files, but a name cannot lead out of the directory."""
        (self.member / "cross.crt").write_text("cross")
        files = pki_files(self.member) | {"../outside.crt": "no"}
        write_trust(
            BackupArchive(DirectoryStore(self.store), self.keyring), TrustFile(50, 9, SERIES), TrustCopy({}, files)
        )
        self.restored()
        self.assertEqual((self.data / "pki" / "cross.crt").read_text(), "cross")
        self.assertFalse((self.data / "outside.crt").exists())

    def test_backups_of_an_earlier_release(self) -> None:
        """Without trust files, an earlier moment gets the trust of the newest one."""
        self.pki_with("member", self.new)
        self.add_snapshot(SERIES, authority(self.new, version=5), client(THIEF, is_revoked=True), time_s=5000)
        register = self.restored("--at=1970-01-01T00:16:40Z")
        self.assert_trusts(register, self.new)
        self.assertIn(THIEF, register.revoked)

    def test_snapshots_that_were_copied_alone(self) -> None:
        """The operator learns that the trust may be outdated."""
        self.restored()
        self.assertIn(f"changes/{SERIES}/trust-", self.said)
        self.add_trust(self.member, authority(self.old))
        self.data = self.directory / "second"
        self.restored()
        self.assertNotIn("Warning", self.said)

    def test_bump_below_another_series(self) -> None:
        """The operator learns of a bump that is enough."""
        self.add_snapshot(LATER_SERIES, time_s=5000, revision=500)
        self.restored("--bump-revision=100", "--mark-compacted")
        self.assertIn("--bump-revision=600", self.said)

    def test_second_restore_exceeds_the_first(self) -> None:
        """The default exceeds the revisions of an earlier restore, unless they may be those of this restore."""
        self.add_snapshot(LATER_SERIES, time_s=5000, revision=1_000_000_500)
        url = "https://192.0.2.1:2380"
        several = [f"--initial-cluster=default={url},b=https://192.0.2.2:2380", f"--initial-advertise-peer-urls={url}"]
        for number, (options, billions) in enumerate((([], 2), ([*several, "--none-started"], 2), (several, 1))):
            self.data = self.directory / str(number)
            self.restored(*options)
            with closing(encrypted(sqlite_at(self.data / "twistedkv.db"), self.keyring)) as backend:
                backend.open()
                self.assertEqual(load_state(backend, load_config({}, {})).store.revision // 10**9, billions)

    def test_unreadable_trust_file(self) -> None:
        """A restore does not go on without revocations that it may be able to read at the next attempt."""
        self.add_snapshot(LATER_SERIES, time_s=5000)
        self.add_trust(self.member, authority(self.old), last=40)
        self.replace_authority()
        self.replace_authority(LATER_SERIES)
        files = list(self.store.glob("changes/*/trust-*"))
        self.assertEqual(len(files), 3)
        for file in files:
            saved = file.replace(self.directory / "saved")
            file.mkdir()  # Even root cannot read this.
            self.assertNotEqual(self.restore().exit_code, 0)
            file.rmdir()
            saved.replace(file)
        self.restored()

    def test_trust_of_a_later_series_counts(self) -> None:
        """The CA and the revocations of a series that was restored from this one count.

        Those of another cluster in the same location do not.
        """
        self.add_trust(self.member, authority(self.old), *self.known)
        self.add_snapshot(LATER_SERIES, time_s=5000)
        self.replace_authority(LATER_SERIES)
        foreign = Issuer.create(f"{CA_NAME} 3", real_now())
        self.add_snapshot("c" * 16, time_s=6000)
        revoked = client("9" * 64, is_revoked=True)
        self.add_trust(self.pki_with("foreign", foreign), authority(foreign, version=9), revoked, series="c" * 16)
        register = self.restored()
        self.assert_trusts(register, self.new)
        self.assertEqual(register.revoked & {THIEF, revoked.issued.key}, {THIEF})

    def test_authority_that_began_anew(self) -> None:
        """A cluster that was restored without its CA keeps its new one, whatever the register and older series say."""
        anew = Issuer.create(CA_NAME, replace(ClockRange.of(real_now()), earliest=real_now() - timedelta(days=700)))
        self.add_trust(self.pki_with("anew", anew), authority(self.old), *self.known)
        self.add_snapshot(LATER_SERIES)
        self.replace_authority(LATER_SERIES)
        self.restored()
        self.assertEqual(read_certificate(self.pki.ca), anew.certificate)

    def test_unreadable_trust(self) -> None:
        """The latest file is needed. An earlier one may have a former key."""
        self.keyring = keyring(NEW)
        former = self.add_trust(self.member, authority(self.old), last=40)
        self.keyring = keyring(OLD)
        self.assertIn(former.name, self.refusal())
        self.replace_authority()
        self.assert_trusts(self.restored(), self.new)

    def test_trust_that_is_replaced_meanwhile(self) -> None:
        """A rehearsal takes the next file if a member deletes the one that was listed."""
        listed, read = self.add_trust(self.member, authority(self.old), last=40), DirectoryStore.read

        def replace_and_read(store: DirectoryStore, name: str) -> object:
            if name.endswith(listed.name):
                listed.unlink()
                self.replace_authority()
            return read(store, name)

        self.patch(DirectoryStore, "read", replace_and_read)
        self.assert_trusts(self.restored(), self.new)

    def test_other_authority_in_the_data_directory_is_refused(self) -> None:
        """Another CA in the data directory is neither used nor overwritten: the restore is refused."""
        ensure_certificates(self.data / "pki")
        self.assertIn(str(self.data / "pki"), self.refusal())

    def test_old_member_in_the_data_directory_gets_new_keys(self) -> None:
        """The keys of an old member in the data directory are revoked.

        So the restored member creates new keys, with certificates for the same hosts.
        """
        self.data.mkdir()
        self.member.rename(self.data / "pki")
        ensure_certificates(self.data / "pki", ["kv.example"])
        register = self.restored()
        peer = read_certificate(ensure_certificates(self.data / "pki").peer)
        self.assertIn(self.peer.key, register.revoked)
        self.assertNotIn(id_of(peer), register.revoked)
        self.assertIn(
            x509.DNSName("kv.example"), peer.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        )

    def test_several_members_get_equal_registries(self) -> None:
        """Members that are restored one by one get equal registries, also once their own series exists.

        With unequal registries, they are another cluster.
        """
        self.add_trust(self.member, authority(self.old), *self.known)
        self.restored(*SEVERAL)
        first = self.stored, self.identity
        self.add_snapshot(LATER_SERIES, time_s=5000)
        self.replace_authority(LATER_SERIES)
        self.data = self.directory / "second"
        self.restored(*SEVERAL)
        self.assertEqual((self.stored, self.identity), first)
        self.assertIn(LATER_SERIES, self.said)
        self.replace_authority()
        self.data = self.directory / "third"
        self.restored(*SEVERAL)
        self.assertEqual(self.identity.keys() & first[1].keys(), set())

    def test_several_members_of_which_none_has_started(self) -> None:
        """A later series cannot be their own, so they get its CA and its revocations."""
        self.add_trust(self.member, authority(self.old), *self.known)
        self.add_snapshot(LATER_SERIES, time_s=5000)
        self.replace_authority(LATER_SERIES)
        register = self.restored(*SEVERAL, "--none-started")
        self.assert_trusts(register, self.new)
        self.assertIn(THIEF, register.revoked)

    def test_records_without_an_authority_raise_the_feature_level(self) -> None:
        """Certificate records raise the feature level even without a record of the CA, or nobody could revoke them."""
        self.snapshot.unlink()
        self.add_snapshot(SERIES)
        self.add_trust(self.member, client(SHOP))
        self.restored()
        self.assertEqual(int(self.stored[FEATURE_LEVEL]), CERTIFICATE_REGISTRY)

    def test_root_of_an_earlier_restore_is_not_reused(self) -> None:
        """The root certificate of an earlier restore does not replace the new one.

        It is in the backups once its key has been deleted.
        """
        (self.member / "root.crt").write_text("earlier")
        self.add_trust(self.member, authority(self.old))
        self.restored()
        root = x509.load_pem_x509_certificate((self.data / "pki" / "root.crt").read_bytes())
        self.assertTrue(is_signed_by(root, self.old.certificate))

    def test_members_restored_from_a_file_revoke_nothing(self) -> None:
        """Members that are restored from a file get the CA, but may also be given the old members' files afterwards."""
        register = self.restored(*SEVERAL, source=self.snapshot)
        self.assert_trusts(register, self.old)
        self.assertEqual(register.revoked, set())

    def test_repeated(self) -> None:
        """A restore that was killed at its very end can be repeated."""
        self.replace_authority()
        self.restored()
        self.assert_trusts(self.restored(), self.new)

    def test_start_command_has_the_needed_options(self) -> None:
        """The printed start command has the options that the member needs. The option for a mere copy is shown, too."""
        self.restored("--name=a", "--address=192.0.2.1")
        (line,) = [each for each in self.said.splitlines() if each.startswith("  twistedkv ")]
        expected = {"--name=a", "--address=192.0.2.1", f"--data-dir={self.data}", f"--backup-dir={self.store}"}
        self.assertEqual(set(shlex.split(line)[1:]), {*expected, *self.keys})
        self.assertIn("--backup-dir= ", self.said)

    def test_verify_reports_data_and_authority(self) -> None:
        """``snapshot verify`` reports on the data and the CA, and leaves no file.

        It fails if the snapshot is corrupt.
        """
        self.patch(tempfile, "tempdir", str(self.directory))
        self.replace_authority()
        command = ["snapshot", "verify", str(self.store), *self.keys]
        before = self.all_files()
        result = CliRunner().invoke(main, command)
        self.assertEqual((result.exit_code, self.all_files()), (0, before))
        self.assertIn(id_of(self.new.certificate)[:8], result.output)
        self.assertIn("Keys: 2.", result.output)
        self.snapshot.write_bytes(self.snapshot.read_bytes()[:-50])
        self.assertEqual(CliRunner().invoke(main, command).exit_code, 1)

    def test_verify_max_age(self) -> None:
        """Backups that can be restored fail it if the newest one is too old."""
        command = ["snapshot", "verify", str(self.store), *self.keys, "--max-age=2h"]
        self.assertIn("--max-age", str(CliRunner().invoke(main, command).exception))
        self.add_snapshot(SERIES, authority(self.old), time_s=int(real_now().timestamp()) - 3600, revision=8)
        self.assertEqual(CliRunner().invoke(main, command).exit_code, 0)

    @slow
    def test_signals(self) -> None:
        """All files are as before, also in TMPDIR and in a pki that was there, even if the signal is repeated."""
        self.patch(tempfile, "tempdir", str(self.directory))
        self.pki_with("data/pki", self.old)
        self.add_trust(self.pki_with("both", self.old, self.new), authority(self.old, self.new, version=3))
        before = self.all_files()
        cleaned: list[int] = []
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            self.addCleanup(signal.signal, number, signal.signal(number, signal.default_int_handler))

            def interrupt(*_: object, number: int = number) -> None:
                try:
                    signal.raise_signal(number)
                finally:
                    signal.raise_signal(number)
                    cleaned.append(number)

            cleaned.clear()
            self.patch(memberdata, "create_wal", interrupt)
            for result in (
                self.restore(),
                CliRunner().invoke(main, ["snapshot", "verify", str(self.store), *self.keys]),
            ):
                self.assertIsInstance(result.exception, SignalError)
                self.assertEqual((result.exception.number, self.all_files()), (number, before))
            self.assertEqual(cleaned, [number, number])


class PlainTests(RestoreCase):
    is_encrypted = False

    def test_without_the_authority(self) -> None:
        """The location lacks the key, and the command says what it needs. The revocations are restored all the same."""
        self.replace_authority()
        self.assertEqual(files_with(self.store, b"PRIVATE KEY"), [])
        self.assertEqual(self.restored().revoked, {THIEF})
        self.assertRegex(self.said, f"Warning: .*{id_of(self.new.certificate)[:8]}.*--ca")
        self.assertFalse((self.data / "pki").exists())

    def test_file_that_names_no_authority(self) -> None:
        """A snapshot of etcd is such a file. The command says how clients can keep their certificates."""
        self.restored(source=self.add_snapshot(LATER_SERIES))
        self.assertIn("--ca", self.said)
        self.assertFalse((self.data / "pki").exists())

    def test_given_authority_must_be_the_current_one(self) -> None:
        """The CA given with --ca has to be the current one, with its key. Its revoked keys are added."""
        later = self.replace_authority()
        needed = id_of(self.new.certificate)[:8]
        self.assertIn(needed, self.refusal(f"--ca={self.member}"))
        foreign = self.pki_with("foreign", Issuer.create(f"{CA_NAME} 3", real_now()))
        self.assertIn(needed, self.refusal(f"--ca={foreign}"))
        (foreign / "ca.crt").write_bytes((later / "ca.crt").read_bytes())
        self.assertIn("is not the key", self.refusal(f"--ca={foreign}"))
        (foreign / "ca.key").unlink()
        self.assertIn("ca.key", self.refusal(f"--ca={foreign}"))
        (later / "revoked").write_text(f"{SHOP}\n")
        register = self.restored(f"--ca={later}")
        self.assert_trusts(register, self.new)
        self.assertEqual(register.revoked, {SHOP, THIEF, self.peer.key})

    def test_authority_of_another_series(self) -> None:
        """The refusal names that series."""
        self.add_trust(self.member, authority(self.old))
        self.add_snapshot(LATER_SERIES, time_s=5000)
        other = self.pki_with("other", Issuer.create(CA_NAME, real_now()))
        self.add_trust(other, series=LATER_SERIES)
        self.assertIn(f"--series {LATER_SERIES}", self.refusal(f"--ca={other}"))

    def test_file_from_before_the_given_authority(self) -> None:
        """The later CA is used, but the command does not claim that it has checked it."""
        register = self.restored(f"--ca={self.pki_with('later', self.new)}", source=self.snapshot)
        self.assert_trusts(register, self.new)
        self.assertNotIn("was restored", self.said)

    def test_other_authority_in_the_data_directory(self) -> None:
        """There is no better one, so it is kept, with a warning."""
        own = ensure_certificates(self.data / "pki").ca.certificate.read_bytes()
        self.restored()
        self.assertEqual(self.pki.ca.certificate.read_bytes(), own)
        self.assertRegex(self.said, f"Warning: .*{id_of(self.old.certificate)[:8]}")

    def test_several_members_with_their_own_files(self) -> None:
        """As with etcdutl, the register is that of the file, whatever a data directory has."""
        self.data.mkdir()
        self.member.rename(self.data / "pki")
        (self.data / "pki" / "revoked").write_text(f"{SHOP}\n")
        before = pki_files(self.data / "pki")
        register = self.restored(*SEVERAL, source=self.snapshot)
        self.assertEqual((register.revoked, register.has_reported(9)), (set(), True))
        self.assertEqual(pki_files(self.data / "pki"), before)

    def test_damaged_trust(self) -> None:
        """A changed byte could undo a revocation."""
        file = self.add_trust(self.member, authority(self.old))
        file.write_bytes(file.read_bytes().replace(b'"level": 3', b'"level": 2'))
        self.assertIn(f"{file} is damaged", self.refusal())

    def test_certificates_made_by_hand_include_revocations(self) -> None:
        """Certificates that are issued by hand come with the revoked keys of the directory that has the CA."""
        (self.member / "revoked").write_text(f"{THIEF}\n")
        issue_certificates(self.directory / "made", self.member)
        self.assertEqual((self.directory / "made" / "revoked").read_text(), f"{THIEF}\n")
