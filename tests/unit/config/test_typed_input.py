"""Options and configuration files as people type them."""

import os
from contextlib import chdir
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config import types
from twistedkv.config.load import load_config
from twistedkv.config.options import OPTION_OF_FIELD
from twistedkv.config.sources import ConfigError


class DurationTests(SynchronousTestCase):
    def test_every_duration_accepts_days(self) -> None:
        options = {name: option for name, option in OPTION_OF_FIELD.items() if name.endswith("_s")}
        options["auto_compaction_retention"] = OPTION_OF_FIELD["auto_compaction_retention"]
        config = load_config({option.flag: "2d" for option in options.values()}, {})
        self.assertEqual({name: getattr(config, name) for name in options}, dict.fromkeys(options, 172_800))


class PercentTests(SynchronousTestCase):
    def test_compaction_threshold(self):
        self.assertEqual(load_config({}, {}).auto_compaction_threshold, 0)
        for text in ("80", "80%", "80 %"):
            self.assertEqual(load_config({"auto-compaction-threshold": text}, {}).auto_compaction_threshold, 80)
        for text in ("0.8", "100", "-1", "1GiB"):
            self.assertRaises(ConfigError, load_config, {"auto-compaction-threshold": text}, {})


class FileCase(SynchronousTestCase):
    def setUp(self) -> None:
        directory = Path(self.mktemp()).absolute()
        self.home = directory / "home"
        self.home.mkdir(parents=True)
        self.patch(os, "environ", {"HOME": str(self.home)})
        self.enterContext(chdir(directory))


class HomeTests(FileCase):
    def test_every_source_expands_the_home_directory(self) -> None:
        (self.home / "member.toml").write_text('wal-dir = "~/wal"\nlog-outputs = ["stderr", "~/log"]\n')
        flags = {"config-file": "~/member.toml", "data-dir": "~/data", "storage": "sqlite:///~/kv.db"}
        config = load_config(flags, {"TWISTEDKV_AUDIT_LOG": "~/audit"})
        self.assertEqual(
            [str(config.data_dir), str(config.wal_dir), config.audit_log, *config.log_outputs, config.storage],
            [
                *(f"{self.home}/{name}" for name in ("data", "wal", "audit")),
                *("stderr", f"{self.home}/log", f"sqlite:///{self.home}/kv.db"),
            ],
        )

    def test_options_for_files_are_paths(self) -> None:
        for option in OPTION_OF_FIELD.values():
            if option.flag.endswith(("-file", "-dir")):
                self.assertIs(option.kind, types.PATH, option.flag)

    def test_literal_tilde_is_refused(self) -> None:
        """The path exists below a directory named ``~``, or it names a user who does not exist."""
        Path("~/data").mkdir(parents=True)
        for path in ("~/data", "~no-such-user/data"):
            for flag in ("data-dir", "wal-dir", "backup-dir", "audit-log", "log-outputs", "storage"):
                text = {"storage": f"sqlite:///{path}", "log-outputs": f"stderr, {path}"}.get(flag, path)
                Path("member.toml").write_text(f'{flag} = "{text}"')
                variable = f"TWISTEDKV_{flag.upper().replace('-', '_')}"
                for sources in (({flag: text}, {}), ({}, {variable: text}), ({"config-file": "member.toml"}, {})):
                    self.assertIn(path, str(self.assertRaises(ConfigError, load_config, *sources)))

    def test_data_below_a_literal_tilde_has_an_absolute_path(self) -> None:
        (data := Path("~/data").absolute()).mkdir(parents=True)
        config = load_config({"data-dir": str(data), "backup-dir": "~/backups"}, {"TWISTEDKV_DATA_DIR": "~/data"})
        self.assertEqual((config.data_dir, config.backup_dir), (data, f"{self.home}/backups"))


class SyntaxTests(FileCase):
    def test_each_error_names_its_line(self) -> None:
        for name, content in (
            ("a.toml", b'name = "a"\n\ndata-dir = "b'),
            ("a.toml", b'name = "a"\n\ndata-dir = ["b",\n\n'),
            ("a.toml", b'name = "a"\r\n\r\ndata-dir = b\r\n'),
            ("a.toml", b'\xef\xbb\xbfname = "a"\n\ndata-dir = "\xe4"\n'),
            ("a.yaml", b"name: a\n\ndata-dir: b: c\n"),
            ("a.yaml", b"name: \xc3\xa4\n\ndata-dir: \x07\n"),
        ):
            Path(name).write_bytes(content)
            error = self.assertRaises(ConfigError, load_config, {"config-file": name}, {})
            self.assertRegex(str(error), r"line 3\b", content)
