"""The options of ``tkv service serve`` that are checked before it listens."""

from pathlib import Path

import click

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.services import serve


class OptionTests(MemoryCommandCase):
    def file(self, content):
        path = Path(self.mktemp())
        path.write_bytes(content)
        return str(path)

    def assert_refused(self, *options):
        error = self.assertRaises(CommandError, self.tkv, "service", "serve", *options)
        self.assertEqual(error.status, ExitStatus.BAD_ARGUMENTS, options)

    def test_registration_beyond_loopback_needs_a_token(self):
        for address in ("0.0.0.0:0", "[::]:0", "192.0.2.1:0"):
            self.assert_refused(f"--http={address}", "--consul-register")
            self.assert_refused(f"--http={address}", "--consul-register", f"--consul-token-file={self.file(b' ')}")

    def test_keys_beyond_loopback_need_a_token(self):
        self.assert_refused("--http=0.0.0.0:0", "--consul-kv=config/")

    def test_prefixes_that_cannot_be_exposed(self):
        for prefix in ("", "/config/", "c", "consul/agents/", "consul/agents/n1/", "consul/key-", "consul/sessions/"):
            self.assertRaises(
                click.BadParameter, self.tkv, "service", "serve", "--consul-kv=a/", f"--consul-kv={prefix}"
            )

    def test_prefixes_that_overlap_the_catalog_get_a_warning(self):
        said = []
        self.patch(serve, "say", said.append)
        for prefix, count in (("service/", 0), ("service", 1), ("services/web/", 2), ("service-status/", 3)):
            self.assert_refused("--dns=:0", f"--consul-kv={prefix}")
            self.assertEqual(len(said), count, prefix)

    def test_options_that_would_have_no_effect_are_errors(self):
        self.assert_refused("--dns=:0", "--consul-register")
        self.assert_refused("--dns=:0", "--consul-kv=config/")
        for option in ("--consul-token-file", "--node", "--advertise-address", "--http-cert-file", "--http-key-file"):
            self.assert_refused("--http=:0", f"{option}=a")

    def test_unusable_certificate_does_not_fall_back_to_http(self):
        for name in ("", self.file(b"no certificate")):
            self.assert_refused("--http=:0", f"--http-cert-file={name}", f"--http-key-file={name}")

    def test_invalid_node_and_address(self):
        for option in ("--node=a/b", "--node=", "--advertise-address=0.0.0.0", "--advertise-address=a:80"):
            self.assertRaises(click.BadParameter, self.tkv, "service", "serve", "--consul-register", option)

    def test_token_files_as_people_save_them(self):
        for content in (b"s3cret", b"s3cret\r\n", b"\xef\xbb\xbf s3cret\n\n"):
            self.assertEqual(serve._token(self.file(content)), "s3cret")
        for content in (b"", "s3cret".encode("utf-16"), b"one\ntwo\n"):
            self.assertRaises(CommandError, serve._token, self.file(content))
