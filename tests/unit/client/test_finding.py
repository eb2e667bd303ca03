"""``Client()`` finds its servers as ``tkv`` does."""

from __future__ import annotations

import json
import os
from pathlib import Path
from unittest.mock import patch

import click

from tests.support.memorycluster import MemoryClusterCase
from twistedkv.cli.connections.target import Target
from twistedkv.cli.options import GLOBAL_OPTIONS, Settings
from twistedkv.client import Client, ConnectError, SetupError
from twistedkv.client.finding import target
from twistedkv.protocols.tls.contexts import TLSConfig


class FindingTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.file = Path(self.mktemp()).absolute() / "twistedkv" / "profiles.json"
        self.file.parent.mkdir(parents=True)
        environment = patch.dict(os.environ, {"XDG_CONFIG_HOME": str(self.file.parent.parent)}, clear=True)
        environment.start()
        self.addCleanup(environment.stop)
        self.patch(target, "certificates_for", lambda port: None)

    def save(self, **profiles: dict[str, object]) -> None:
        self.file.touch(0o600)
        self.file.write_text(json.dumps({"current": "a", "profiles": profiles}))

    def client(self) -> Client:
        kv = Client(reactor=self.cluster.reactor)
        self.channels.append(kv.channel)
        return kv

    def test_same_as_the_command(self) -> None:
        """Both make the same of variables and profiles, although click reads the variables for the command."""
        self.save(a={"endpoints": ["a:1"], "user": "ada", "password": "p"}, b={"endpoints": ["b:1"]})
        found = set()
        for variables in (
            {"ETCDCTL_ENDPOINTS": ""},
            {"ETCDCTL_PROFILE": "b"},
            {"ETCDCTL_PROFILE": "local", "ETCDCTL_AUTH_JWT_TOKEN": "t"},
            {"ETCDCTL_ENDPOINTS": "c:1", "TWISTEDKVCTL_ENDPOINTS": "d:1, e:1,"},
            {"ETCDCTL_USER": "bob:q", "ETCDCTL_INSECURE_TRANSPORT": "False", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "1"},
        ):
            with patch.dict(os.environ, variables):
                chosen = click.Command("tkv", params=list(GLOBAL_OPTIONS)).make_context("tkv", []).find_object(Settings)
                assert chosen is not None
                ours = Target.find(target.from_environment(), str)
                self.assertEqual(ours, Target.of(chosen))
                self.assertEqual(self.client().channel.endpoints, ours.endpoints)
                found.add(ours)
        self.assertEqual(len(found), 5)

    def test_renews_the_certificate_of_a_profile(self) -> None:
        """The files of a profile are those that the channel keeps renewing."""
        files = {name: str(self.file.with_name(name)) for name in ("cert", "key", "cacert")}
        for file in files.values():
            Path(file).touch()
        self.save(a={"endpoints": ["https://a:1"], **files})
        with patch("twistedkv.client.transport.channel.Renewal") as renewal:
            with patch("twistedkv.client.transport.channel.ClientContext"):
                Client(reactor=self.cluster.reactor)
        self.assertEqual(renewal.call_args.args[1], TLSConfig(*files.values()))

    def test_unusable_variables(self) -> None:
        """They are refused at once instead of leading to another server, unless the client has URLs."""
        bad = {"PROFILE": "x", "ENDPOINTS": ",", "USER": "ada", "DISCOVERY_SRV": "x", "INSECURE_TRANSPORT": "maybe"}
        for name, value in bad.items():
            with patch.dict(os.environ, {f"ETCDCTL_{name}": value}):
                self.assertRaises(SetupError, self.client)
                Client("127.0.0.1:1", reactor=self.cluster.reactor)

    def test_nothing_found(self) -> None:
        """The error says how to specify a server."""
        self.cluster.down.add(2379)
        reading = self.begin(self.client().get("k"))
        self.cluster.advance(5)
        self.assertIn("tkv login", str(self.failureResultOf(reading, ConnectError).value))
