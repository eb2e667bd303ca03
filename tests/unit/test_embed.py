"""Options of an embedded member."""

import os
from inspect import signature
from pathlib import Path

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from twistedkv import embed
from twistedkv.config.options import OPTION_OF_FIELD, Config
from twistedkv.config.sources import ConfigError


class MemberTests(SynchronousTestCase):
    def config(self, **options: embed.Value | None) -> Config:
        """How a member interprets its options."""
        return embed.member(MemoryReactorClock(), **options).config

    def test_values(self) -> None:
        """Paths, numbers, booleans and lists can be given as Python objects."""
        urls = ["https://127.0.0.1:1", "https://127.0.0.1:2"]
        config = self.config(data_dir=Path("x"), snapshot_count=7, enable_v2=False, listen_client_urls=urls)
        self.assertEqual((config.data_dir, config.snapshot_count, config.enable_v2), (Path("x"), 7, False))
        self.assertEqual([str(url) for url in config.listen_client_urls], urls)

    def test_dictionary(self) -> None:
        """The members of a cluster can be given as a dictionary."""
        urls = {"default": "https://127.0.0.1:2380", "b": "https://127.0.0.1:1"}
        text = ",".join(f"{name}={url}" for name, url in urls.items())
        self.assertEqual(self.config(initial_cluster=urls), self.config(initial_cluster=text))
        self.assertTrue(self.config(feature_gates={"InitialCorruptCheck": True}).initial_corrupt_check)

    def test_log_options(self) -> None:
        """Options for the log of a standalone server are accepted with a warning."""
        warnings = logged_warnings(self)
        self.config(log_level="warn", name="a")
        self.assertEqual(len(warnings), 1)
        self.assertIn("log_level has no effect", str(warnings[0]))

    def test_every_documented_name(self) -> None:
        """Each option can be set by all its documented names, and to its documented default."""
        for field, option in OPTION_OF_FIELD.items():
            for name in option.names:
                config = self.config(**{name.replace("-", "_"): option.default or None})
                self.assertEqual(getattr(config, field), getattr(self.config(), field), name)
        config = self.config(heartbeat_interval=20, election_timeout_ms=200, experimental_corrupt_check_time="1m")
        self.assertEqual(
            (config.heartbeat_interval_ms, config.election_timeout_ms, config.corrupt_check_time_s), (20, 200, 60)
        )

    def test_flags_of_etcd(self) -> None:
        """The configuration file and etcd's feature gates are accepted as well."""
        path = self.mktemp()
        Path(path).write_text("name = 'filed'")
        config = self.config(config_file=path, feature_gates="InitialCorruptCheck=true")
        self.assertEqual((config.name, config.initial_corrupt_check), ("filed", True))

    def test_durations(self) -> None:
        """A number is a duration in seconds."""
        self.assertEqual(self.config(corrupt_check_time_s=2.5).corrupt_check_time_s, 2.5)
        self.assertEqual(self.config(grpc_keepalive_timeout=7).grpc_keepalive_timeout_s, 7)

    def test_mistakes(self) -> None:
        """Unknown options and invalid values raise immediately."""
        with self.assertRaisesRegex(TypeError, "data_dri.*did you mean data_dir"):
            self.config(data_dri="x")
        with self.assertRaisesRegex(TypeError, "--heartbeat-interval under two names"):
            self.config(heartbeat_interval=20, heartbeat_interval_ms=20)
        with self.assertRaisesRegex(ConfigError, "--snapshot-count"):
            self.config(snapshot_count=-1)

    def test_environment(self) -> None:
        """Environment variables of the process do not configure the member."""
        self.patch(os, "environ", {"TWISTEDKV_NAME": "other"})
        self.assertEqual(self.config().name, "default")

    def test_signature(self) -> None:
        """The signature for help() and editors has every option with its default."""
        options = signature(embed.member).parameters
        self.assertEqual(options["listen_client_urls"].default, "https://127.0.0.1:2379")
        self.assertEqual(set(options) - {"reactor"}, set(OPTION_OF_FIELD))
