"""The commands that a member prints for its user, and the certificates that they need."""

import os
import shlex
import shutil
import socket
import sys
from ipaddress import ip_address
from pathlib import Path

from cryptography.x509 import DNSName, IPAddress, SubjectAlternativeName, load_pem_x509_certificate
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import with_own_certificates
from twistedkv.app.hints import connection_lines
from twistedkv.config.addresses import own_addresses
from twistedkv.config.load import load_config


class ConnectionLinesTests(SynchronousTestCase):
    def test_lines_can_be_pasted(self) -> None:
        """Paths with spaces are quoted, and all files in the commands exist."""
        config = load_config({"data-dir": self.mktemp() + " with space"}, {})
        with_own_certificates(config)
        put, _, curl = connection_lines(config).splitlines()[2:]
        directory = config.own_certificates_directory.absolute()
        self.assertIn(f"--cacert='{directory}/ca.crt'", put)
        self.assertIn("--endpoints=https://127.0.0.1:2379", put)
        self.assertTrue(curl.endswith(f"--key '{directory}/client.key' https://127.0.0.1:2379/health"))
        for name in ("ca.crt", "client.crt", "client.key"):
            self.assertTrue((directory / name).is_file())

    def test_commands_exist(self) -> None:
        """Every command that is printed is installed, whatever is in the PATH."""
        config = load_config({"data-dir": self.mktemp()}, {})
        for path in ("/nonexistent", os.defpath):
            self.patch(os, "environ", {"PATH": path})
            for line in connection_lines(config).splitlines():
                program = shlex.split(line)[0]
                self.assertTrue(program == "curl" or shutil.which(program), line)

    def test_without_etcdctl(self) -> None:
        """After `pip install .` there is only our own client. It gets the same options, from which others may read."""
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        for name in ("python", "tkv"):
            (directory / name).symlink_to("/bin/true")
        self.patch(sys, "executable", str(directory / "python"))
        self.patch(os, "environ", {"PATH": "/nonexistent"})
        config = load_config({"data-dir": self.mktemp()}, {})
        short, _, full, _, _ = connection_lines(config).splitlines()
        tkv = shlex.quote(str(directory / "tkv"))
        self.assertEqual(short, f"{tkv} put greeting hello")
        self.assertIn(f"{tkv} --endpoints=https://127.0.0.1:2379 --cacert=", full)
        other = load_config({"data-dir": self.mktemp(), "listen-client-urls": "https://127.0.0.1:1"}, {})
        self.assertIn(f"{tkv} --endpoints=https://127.0.0.1:1 put ", connection_lines(other))

    def test_listening_everywhere(self) -> None:
        """If a member listens on all addresses, the commands use a working one, and its certificate has all of them."""
        options = {"listen-client-urls": "https://0.0.0.0:2379", "data-dir": self.mktemp()}
        config = load_config(options, {})
        certificate = load_pem_x509_certificate(Path(with_own_certificates(config).cert_file).read_bytes())
        names = certificate.extensions.get_extension_for_class(SubjectAlternativeName).value
        self.assertIn(socket.gethostname(), names.get_values_for_type(DNSName))
        addresses = {str(address) for address in names.get_values_for_type(IPAddress)}
        self.assertLessEqual({"127.0.0.1", *own_addresses("0.0.0.0")}, addresses)
        self.assertIn(config.advertise_client_urls[0].host, addresses)
        self.assertIn("--endpoints=https://127.0.0.1:2379 ", connection_lines(config))
        named = load_config({**options, "advertise-client-urls": "https://kv.example.com:2379"}, {})
        self.assertIn("--endpoints=https://127.0.0.1:2379 ", connection_lines(named))

    def test_monitoring_has_a_certificate_too(self) -> None:
        """The certificate is also valid for the metrics addresses, even if clients use http."""
        urls = {"listen-client-urls": "http://127.0.0.1:2379", "listen-metrics-urls": "https://127.0.0.9:2381"}
        config = load_config({"data-dir": self.mktemp(), "allow-plaintext": "true", **urls}, {})
        certificate = Path(with_own_certificates(config).cert_file).read_bytes()
        names = load_pem_x509_certificate(certificate).extensions.get_extension_for_class(SubjectAlternativeName)
        self.assertIn(ip_address("127.0.0.9"), names.value.get_values_for_type(IPAddress))
