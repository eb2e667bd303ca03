"""``Client()`` finds its servers as ``tkv`` does."""

import json
import os
from pathlib import Path

import click

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.options import GLOBAL_OPTIONS, GlobalSettings
from twistedkv.client import Client, ConnectError, SetupError
from twistedkv.client.config import options, target
from twistedkv.client.transport import channel
from twistedkv.protocols.tls.contexts import TLSConfig


class FindingTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.file = Path(self.mktemp()).absolute() / "twistedkv" / "profiles.json"
        self.file.parent.mkdir(parents=True)
        self.set_variables({})
        self.patch(target, "certificates_for", lambda port, host="": None)

    def set_variables(self, variables: dict[str, str]) -> None:
        self.patch(os, "environ", {"XDG_CONFIG_HOME": str(self.file.parent.parent), **variables})

    def save(self, **profiles: dict[str, object]) -> None:
        self.file.touch(0o600)
        self.file.write_text(json.dumps({"current": "a", "profiles": profiles}))

    def client(self) -> Client:
        kv = Client(reactor=self.cluster.reactor)
        self.channels.append(kv.channel)
        return kv

    def test_finds_the_same_servers_as_the_command(self) -> None:
        """The client and the command interpret variables and profiles alike, although click reads the command's."""
        self.save(a={"endpoints": ["a:1"], "user": "ada", "password": "p"}, b={"endpoints": ["b:1"]})
        found = set()
        for variables in (
            {"ETCDCTL_ENDPOINTS": ""},
            {"ETCDCTL_PROFILE": "b"},
            {"ETCDCTL_PROFILE": "local", "ETCDCTL_AUTH_JWT_TOKEN": "t"},
            {"ETCDCTL_ENDPOINTS": "c:1", "TWISTEDKVCTL_ENDPOINTS": "d:1, e:1,"},
            {"ETCDCTL_USER": "bob:q", "ETCDCTL_INSECURE_TRANSPORT": "False", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "1"},
        ):
            self.set_variables(variables)
            chosen = (
                click.Command("tkv", params=list(GLOBAL_OPTIONS)).make_context("tkv", []).find_object(GlobalSettings)
            )
            assert chosen is not None
            ours = CommandTarget.find(options.from_environment(), str)
            self.assertEqual(ours, CommandTarget.of(chosen))
            self.assertEqual(self.client().channel.endpoints, ours.endpoints)
            found.add(ours)
        self.assertEqual(len(found), 5)

    def test_auto_sync_is_on_unless_endpoints_are_given(self) -> None:
        """Auto-sync is on unless endpoints are given.

        The members are saved, except those found through this machine's member.
        """
        self.save(a={"endpoints": ["a:1"]}, proxy={"endpoints": ["b:1"], "auto_sync": False})
        for variables, is_saved in (
            ({}, True),
            ({"ETCDCTL_PROFILE": "local"}, False),
            ({"ETCDCTL_PROFILE": "proxy"}, None),
            ({"ETCDCTL_AUTO_SYNC": "false"}, None),
            ({"ETCDCTL_ENDPOINTS": "c:1"}, None),
            ({"ETCDCTL_ENDPOINTS": "c:1", "TWISTEDKVCTL_AUTO_SYNC": "true"}, True),
        ):
            self.set_variables(variables)
            chosen = (
                click.Command("tkv", params=list(GLOBAL_OPTIONS)).make_context("tkv", []).find_object(GlobalSettings)
            )
            for found in (CommandTarget.of(chosen), CommandTarget.find(options.from_environment(), str)):
                self.assertEqual(found.members and found.members.is_saved, is_saved, variables)

    def test_renews_the_certificate_of_a_profile(self) -> None:
        """The files of a profile are those that the channel keeps renewing."""
        files = {name: str(self.file.with_name(name)) for name in ("cert", "key", "cacert")}
        for file in files.values():
            Path(file).touch()
        self.save(a={"endpoints": ["https://a:1"], **files})
        renewed: list[TLSConfig] = []
        self.patch(channel, "CertificateRenewer", lambda _, files, reactor: renewed.append(files))
        self.patch(channel, "ClientContext", lambda *_, verify: None)  # the files are empty
        Client(reactor=self.cluster.reactor)
        self.assertEqual(
            renewed, [TLSConfig(cert_file=files["cert"], key_file=files["key"], trusted_ca_file=files["cacert"])]
        )

    def test_unusable_variables_are_refused(self) -> None:
        """Unusable variables are refused at once instead of leading to another server, unless the client has URLs."""
        bad = {"PROFILE": "x", "ENDPOINTS": ",", "USER": "ada", "DISCOVERY_SRV": "x", "INSECURE_TRANSPORT": "maybe"}
        for name, value in bad.items():
            self.set_variables({f"ETCDCTL_{name}": value})
            self.assertRaises(SetupError, self.client)
            Client("127.0.0.1:1", reactor=self.cluster.reactor)

    def test_nothing_found(self) -> None:
        """The error says how to specify a server."""
        self.cluster.down.add(2379)
        reading = self.begin(self.client().get("k"))
        self.cluster.advance(5)
        self.assertIn("tkv login", str(self.failureResultOf(reading, ConnectError).value))
