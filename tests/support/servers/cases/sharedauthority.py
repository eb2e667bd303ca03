"""Several processes of a member that creates its own certificates have the same CA."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from shutil import copytree

from cryptography.x509 import load_pem_x509_certificate

from tests.support.security.pki import ensure_certificates, issue_certificates, real_now
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.app.pki.files.shared import shared_authority
from twistedkv.storage.backend import BackendError


class SharedAuthorityMixin:
    """For a test case that has ``new_scratch``."""

    def setUp(self) -> None:
        self.scratch = self.new_scratch()

    def start(self, directory: Path) -> bytes:
        """Do what a process does when it starts with this directory. Returns its CA."""
        with shared_authority(self.scratch.dialect(), directory, None, now=real_now()):
            return ensure_certificates(directory).ca.certificate.read_bytes()

    def new_directory(self) -> Path:
        return Path(self.mktemp()) / "pki"

    def test_same_authority(self) -> None:
        """Processes that start at the same time agree on one CA, and so do later ones."""
        directories = [self.new_directory() for _ in range(4)]
        with ThreadPoolExecutor(len(directories)) as threads:
            authorities = set(threads.map(self.start, directories))
        self.assertEqual(len(authorities), 1)
        self.assertEqual({self.start(self.new_directory()), self.start(directories[0])}, authorities)

    def test_existing_authority(self) -> None:
        """A CA that the member had before is kept."""
        directory = self.new_directory()
        authority = ensure_certificates(directory).ca.certificate.read_bytes()
        self.assertEqual({self.start(directory), self.start(self.new_directory())}, {authority})

    def test_other_authority(self) -> None:
        """A process with another CA is refused, because clients would not trust it. The message says what to do."""
        self.start(self.new_directory())
        directory = self.new_directory()
        ensure_certificates(directory)
        with self.assertRaisesRegex(CertificateFileError, f"delete {directory}"):
            self.start(directory)

    def test_operators_authority(self) -> None:
        """Certificates from a CA whose key is elsewhere are used as they are, and not stored."""
        directory = self.new_directory()
        issue_certificates(directory, self.new_directory())
        with shared_authority(self.scratch.dialect(), directory, None, now=real_now()):
            pass
        self.scratch.execute("CREATE TABLE certificate_authority (name text)")  # fails if it exists

    def test_replacement(self) -> None:
        """Each step of a replacement is stored. A directory with an earlier step cannot undo it."""
        directory, new = self.new_directory(), ensure_certificates(self.new_directory()).ca
        both = self.start(directory) + new.certificate.read_bytes()
        earlier = []
        for name, content in (
            ("ca.crt", both),
            ("ca.key", new.key.read_bytes()),
            ("ca.crt", new.certificate.read_bytes()),
        ):
            earlier.append(copytree(directory, self.new_directory()))
            (directory / name).write_bytes(content)
            self.start(directory)
            for each in earlier:
                self.assertRaises(CertificateFileError, self.start, each)
            self.start(other := self.new_directory())
            self.assertEqual((other / name).read_bytes(), content)
        server, signer = (
            load_pem_x509_certificate(each.read_bytes()) for each in (directory / "server.crt", new.certificate)
        )
        server.verify_directly_issued_by(signer)

    def test_wrong_key_is_not_stored(self) -> None:
        """A mistake in a replacement leaves the CA in the database usable."""
        directory = self.new_directory()
        authority = self.start(directory)
        (directory / "ca.key").write_bytes(ensure_certificates(self.new_directory()).ca.key.read_bytes())
        self.assertRaises(CertificateFileError, self.start, directory)
        self.assertEqual(self.start(self.new_directory()), authority)

    def test_table_of_another_program_is_refused(self) -> None:
        """Another program's table named certificate_authority is not taken for the member's table."""
        self.scratch.execute("CREATE TABLE certificate_authority (name text)")
        with self.assertRaisesRegex(BackendError, "another program .* certificate_authority"):
            self.start(self.new_directory())
