"""The certificates that a member creates itself."""

import shlex
import subprocess
from pathlib import Path

from cryptography.x509 import load_pem_x509_certificate
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.security.pki import (
    ensure_certificates,
    issue_certificates,
    renew_certificates,
    with_own_certificates,
)
from twistedkv.app.data.directory import is_ours
from twistedkv.app.pki.files.automatic import remember_authority
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.config.load import load_config
from twistedkv.config.options import Config


class LostAuthorityTests(SynchronousTestCase):
    """A member has served with certificates of its own."""

    def setUp(self) -> None:
        self.config = load_config({"data-dir": self.mktemp()}, {})
        self.pki = self.config.own_certificates_directory
        with_own_certificates(self.config)
        remember_authority(self.config)

    def refusal(self) -> str:
        before = sorted(self.config.data_dir.rglob("*"))
        text = str(self.assertRaises(CertificateFileError, with_own_certificates, self.config))
        self.assertEqual(sorted(self.config.data_dir.rglob("*")), before)
        return text

    def test_no_new_authority(self) -> None:
        """That holds however much of the directory is missing."""
        for pattern in ("ca.crt", "*.crt", "*"):
            for path in self.pki.glob(pattern):
                path.unlink()
            self.assertIn(str(self.pki), self.refusal())
        self.pki.rmdir()
        self.assertIn(str(self.pki), self.refusal())

    def test_command_for_a_new_authority(self) -> None:
        (self.pki / "ca.crt").unlink()
        subprocess.run(shlex.split(self.refusal().split("`")[-2]), check=True)
        self.assertTrue(Path(with_own_certificates(self.config).trusted_ca_file).exists())

    def test_first_authority_after_plaintext(self) -> None:
        urls = {"listen-client-urls": "http://127.0.0.1:2379", "listen-peer-urls": "http://127.0.0.1:2380"}
        (data := Path(self.mktemp())).mkdir()
        remember_authority(load_config({"data-dir": str(data), **urls}, {}))
        self.assertTrue(Path(with_own_certificates(load_config({"data-dir": str(data)}, {})).cert_file).exists())


class SeveralMembersTests(SynchronousTestCase):
    """Certificates of a member in a cluster."""

    def setUp(self) -> None:
        self.root = Path(self.mktemp())

    def load(self, **options: str) -> Config:
        flags = {
            "data-dir": str(self.root / "data"),
            "initial-cluster": "default=https://127.0.0.1:2380,b=https://10.0.0.2:2380",
        }
        return load_config(flags | {name.replace("_", "-"): text for name, text in options.items()}, {})

    def test_no_authority_of_its_own(self) -> None:
        """A member of a cluster does not create its own CA, and the error says what to do."""
        text = str(self.assertRaises(CertificateFileError, with_own_certificates, self.load()))
        self.assertIn(f"certificates made by `tkv certs` into {(self.root / 'data' / 'pki').absolute()}", text)
        self.assertIn("--peer-cert-file, --peer-key-file and --peer-trusted-ca-file", text)
        self.assertFalse((self.root / "data" / "pki").exists())

    def test_authority_that_was_put_there(self) -> None:
        """With the common CA in its directory, a member creates its own certificates."""
        made = ensure_certificates(self.root / "ca")
        pki = self.root / "data" / "pki"
        pki.mkdir(parents=True)
        for file in (made.ca.certificate, made.ca.key):
            (pki / file.name).write_bytes(file.read_bytes())
        config = with_own_certificates(self.load())
        peer = load_pem_x509_certificate(Path(config.peer_cert_file).read_bytes())
        peer.verify_directly_issued_by(load_pem_x509_certificate(made.ca.certificate.read_bytes()))

    def test_certificates_that_were_put_there(self) -> None:
        """If the CA's key is missing, the existing certificates are used and none are created."""
        pki = self.root / "data" / "pki"
        issue_certificates(pki, self.root / "ca", ("10.0.0.1",))
        before = {path.name: path.read_bytes() for path in pki.iterdir()}
        own = {"initial_advertise_peer_urls": "https://10.0.0.1:2380", "listen_peer_urls": "https://0.0.0.0:2380"}
        config = with_own_certificates(self.load(**own))
        self.assertEqual({path.name: path.read_bytes() for path in pki.iterdir()}, before)
        self.assertEqual(Path(config.peer_trusted_ca_file), pki.absolute() / "ca.crt")
        elsewhere = self.load(initial_advertise_peer_urls="https://10.0.0.9:2380")
        text = str(self.assertRaises(CertificateFileError, with_own_certificates, elsewhere))
        self.assertIn("it is not valid for 10.0.0.9", text)

    def test_auto_tls(self) -> None:
        """With etcd's --auto-tls and --peer-auto-tls, own certificates encrypt, and nobody's are verified."""
        config = with_own_certificates(self.load(auto_tls="true", peer_auto_tls="true"))
        for certificate in (config.cert_file, config.peer_cert_file):
            self.assertTrue(Path(certificate).is_file())
        self.assertEqual(
            (config.trusted_ca_file, config.peer_trusted_ca_file, config.peer_cert_allowed_cn), ("", "", ())
        )

    def test_fixtures(self) -> None:
        """The certificates of --auto-tls and --peer-auto-tls are at etcd's paths, also after a renewal and a move."""
        with_own_certificates(self.load(auto_tls="true", peer_auto_tls="true"))
        data = (self.root / "data").rename(self.root / "moved")
        files = renew_certificates(data / "pki")
        for name, pair in (("client", files.server), ("peer", files.peer)):
            directory = data / "fixtures" / name
            self.assertEqual((directory / "cert.pem").read_bytes(), pair.certificate.read_bytes())
            self.assertEqual((directory / "key.pem").read_bytes(), pair.key.read_bytes())
            self.assertEqual([each.stat().st_mode & 0o77 for each in (directory, directory / "key.pem")], [0, 0])
        self.assertTrue(all(is_ours(each.name) for each in data.iterdir()))

    def test_fixtures_keep_other_files(self) -> None:
        """Only the flag that is set gets its directory, and a restart replaces no file in it."""
        config, fixtures = self.load(peer_auto_tls="true"), self.root / "data" / "fixtures"
        with_own_certificates(config)
        self.assertEqual([each.name for each in fixtures.iterdir()], ["peer"])
        key = fixtures / "peer" / "key.pem"
        key.unlink()
        key.write_text("the operator's")
        warnings = logged_warnings(self)
        with_own_certificates(config)
        self.assertEqual((key.read_text(), warnings), ("the operator's", []))

    def test_fixtures_are_optional(self) -> None:
        """If the links cannot be created, the member warns and starts."""
        (self.root / "data").mkdir(parents=True)
        (self.root / "data" / "fixtures").touch()
        warnings = logged_warnings(self)
        self.assertTrue(Path(with_own_certificates(self.load(peer_auto_tls="true")).peer_cert_file).is_file())
        self.assertEqual(len(warnings), 1)

    def test_rule_on_names(self) -> None:
        """Automatically created peer certificates imply a check of the common name; configured ones do not."""
        pki = self.root / "data" / "pki"
        issue_certificates(pki, self.root / "ca")
        self.assertEqual(with_own_certificates(self.load()).peer_cert_allowed_cn, ("twistedkv-peer",))
        by_host = with_own_certificates(self.load(peer_cert_allowed_hostname="a"))
        self.assertEqual((by_host.peer_cert_allowed_cn, by_host.peer_cert_allowed_hostname), ((), ("a",)))
        files = {f"peer_{name}": name for name in ("cert_file", "key_file", "trusted_ca_file")}
        self.assertEqual(with_own_certificates(self.load(**files)).peer_cert_allowed_cn, ())

    def test_certificates_by_option(self) -> None:
        """If only peer certificates are configured, those for clients are still created automatically."""
        given = {f"peer_{name}": name for name in ("cert_file", "key_file", "trusted_ca_file")}
        config = with_own_certificates(self.load(**given))
        self.assertTrue(Path(config.cert_file).is_file())
        self.assertEqual(config.peer_cert_file, "cert_file")
