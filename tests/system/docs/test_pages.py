"""The shell commands in the manual work."""

import json
import re
import shutil
from typing import Final

from twisted.logger import LogLevel
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.manual.documentation import Block, DocumentationCase, blocks, section
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.app.process.logging import json_line

_DOCS: Final = ROOT / "docs"
PAGES: Final = {path.relative_to(_DOCS).as_posix(): path.read_text() for path in _DOCS.rglob("*.md")}
WITH_A_MEMBER: Final = ("troubleshooting.md", "sql.md", "cli.md", "console.md")

# The commands on these pages need other programs, passwords, several releases or much time. These modules test them.
RUN_BY: Final = {
    "backup.md": "tests/system/docs/test_backup_page.py",
    "cluster.md": "tests/system/docs/test_cluster_page.py",
    "databases.md": "tests/postgresql/test_setup_page.py",
    "deploy.md": "tests/system/docs/test_deploy_page.py",
    "etcd-clients.md": "tests/system/docs/test_etcd_clients_page.py",
    "from-consul.md": "tests/system/docs/test_from_consul_page.py",
    "from-etcd.md": "tests/compat/tools/test_from_etcd_page.py",
    "http.md": "tests/system/docs/test_http_page.py",
    "install.md": "tests/install/test_packaging.py",
    "kubernetes.md": "tests/kubernetes/test_page.py",
    "plugins.md": "tests/system/process/test_plugins.py",
    "production.md": "tests/system/docs/test_production_page.py",
    "reference/backup.md": "tests/system/docs/test_backup_page.py",
    "security.md": "tests/system/cli/test_profiles.py",
    "services.md": "tests/system/docs/test_services_page.py",
    "tutorial.md": "tests/system/docs/test_tutorial.py",
    "upgrading.md": "tests/system/docs/test_production_page.py",
}


class PageTests(DocumentationCase):
    """The pages whose commands need nothing but a terminal."""

    def assert_value(self, key: str, value: str) -> None:
        self.run_block(Block("", "console", f"$ tkv get '{key}' --print-value-only\n{value}\n"))

    def test_certificates(self) -> None:
        """A client is invited and revoked, and the CA is rotated."""
        # The variable gives the test's port, and would override the profile.
        self.run_page(
            PAGES["certificates.md"].replace("tkv auth enable\n", "export TWISTEDKVCTL_ENDPOINTS=\ntkv auth enable\n")
        )
        self.assertTrue((self.directory / "shop-certs/client.key").exists())

    def test_reference_certificates(self) -> None:
        """A member with manually created certificates adopts their CA."""
        self.run_page(PAGES["reference/certificates.md"])
        self.assertTrue((self.directory / "data-d/pki/ca.key").exists())

    def test_pages_with_a_member(self) -> None:
        """The pages whose reader has a member with a key already. They share one member, which saves its starts."""
        require("sqlite3", package="sqlite3")
        require("curl", package="curl")
        program = self.directory / "backup.sh"  # cli.md runs the reader's script and editor
        program.write_text("#!/bin/sh\n")
        program.chmod(0o755)
        self.run_block(Block("", "sh", "twistedkv --data-dir=data\n"))
        self.run_block(Block("", "sh", "tkv put greeting hello\nexport VISUAL='sed -i s/dark/light/'\n"))
        for name in WITH_A_MEMBER:
            self.run_page(PAGES[name])
        self.assert_value("staging/theme", "light")
        self.assert_value("config/db/primary", "192.0.2.9")  # The transaction's condition has held.
        self.run_block(Block("", "console", "$ tkv get workers/1\n"))

    def test_running(self) -> None:
        """A server starts from flags, from a file, as a daemon of twistd, and from the application file."""
        self.run_page(section("running.md", "Running a server"))
        self.stop_servers()
        self.run_page(section("running.md", "Use a configuration file"))
        self.assertTrue((self.directory / "kv-data/twistedkv.db").exists())
        self.stop_servers()
        start, stop, from_file = blocks(section("running.md", "Run with twistd"))
        pid_file = self.directory / "kv.pid"
        self.addCleanup(lambda: pid_file.exists() and self.run_block(stop))
        self.run_block(start)
        self.run_block(stop)
        until("the daemon has stopped", lambda: not pid_file.exists(), HANG_S)
        self.run_block(from_file)
        self.run_block(Block("", "console", "$ tkv get greeting --print-value-only\nhello\n"))

    def test_settings(self) -> None:
        """A program gets a key as a variable."""
        self.run_block(Block("", "sh", "twistedkv --data-dir=data\n"))
        self.run_page(PAGES["settings.md"])

    def test_quotas(self) -> None:
        """A prefix and a user get limits, in a cluster with authentication."""
        self.run_block(Block("", "sh", "twistedkv --data-dir=data --enable-v2=false\n"))
        self.run_block(Block("", "sh", "tkv user add root:pw\ntkv auth enable\nexport TWISTEDKVCTL_USER=root:pw\n"))
        self.run_page(PAGES["quotas.md"])

    def test_maintenance(self) -> None:
        """The steps make a full database accept writes again."""
        self.run_block(Block("", "sh", "twistedkv --data-dir=data --quota-backend-bytes=2MB\n"))
        self.run_block(Block("", "sh", "while head -c 700000 /dev/urandom | tkv put large; do :; done\n"))
        self.run_block(Block("", "sh", "tkv del large -w json > deleted.json\n"))
        revision = json.loads((self.directory / "deleted.json").read_text())["header"]["revision"]
        self.run_page(PAGES["maintenance.md"].replace(" 29", f" {revision}").replace(" 4%", " …%"))
        self.run_block(Block("", "sh", "head -c 700000 /dev/urandom | tkv put large\n"))

    def test_reference_replicas(self) -> None:
        """Two replicas share a port, and serve writes and reads there."""
        self.run_page(PAGES["reference/replicas.md"].replace("tkv member invite", "tkv member invite --local"))

    def test_monitoring(self) -> None:
        """Prometheus starts with the configuration and the alerts."""
        require("prometheus", package="prometheus")
        shutil.copy(ROOT / "contrib" / "alerts.yml", self.directory)
        self.run_page(PAGES["monitoring.md"])


class CompletenessTests(SynchronousTestCase):
    def test_all_commands_run(self) -> None:
        """Each page with commands has a test, unless a comment gives the reason why they cannot run."""
        with_commands = {
            name for name, page in PAGES.items() if any(each.is_commands and not each.excluded for each in blocks(page))
        }
        own = {name for name in PAGES if hasattr(PageTests, f"test_{name.removesuffix('.md').replace('/', '_')}")}
        self.assertEqual(with_commands - own - {*WITH_A_MEMBER, *RUN_BY}, set())
        self.assertEqual([path for path in RUN_BY.values() if not (ROOT / path).exists()], [])


class LogFieldTests(SynchronousTestCase):
    def test_all_fields_are_listed(self) -> None:
        """The table in monitoring.md has the fields of a JSON log line that has all optional ones."""
        event = {"log_level": LogLevel.warn, "log_time": 0, "log_failure": Failure(ValueError()), "etcd_error": "a"}
        listed = re.findall(r"(?m)^\| `(\w+)`", section("monitoring.md", "Parse the logs"))
        self.assertEqual(listed, list(json.loads(json_line(event))))


class RunnerTests(DocumentationCase):
    """A page with a mistake fails."""

    def test_failing_command(self) -> None:
        """A command that fails is noticed, also if others follow."""
        self.assertRaises(self.failureException, self.run_page, "A page\n\n    false\n    true\n")

    def test_block_after_an_indented_one(self) -> None:
        """An indented block ends with its indentation, and the blocks after it are found."""
        page = "A page\n\n    one\n\n    two\n\nMore text\n\n```sh\nthree\n```\n"
        self.assertEqual([block.code for block in blocks(page)], ["one\n\ntwo\n", "three\n"])

    def test_fence_in_a_list(self) -> None:
        """A fence under a step is read like any other."""
        page = "1. A step\n\n    ```console\n    $ one\n    ```\n\n2. Another\n"
        self.assertEqual([(block.language, block.code) for block in blocks(page)], [("console", "$ one\n")])

    def test_other_output(self) -> None:
        """Output that differs from the output on the page is noticed."""
        self.run_page("```console\n$ echo a\na\n```\n")
        self.assertRaises(self.failureException, self.run_page, "```console\n$ echo a\nb\n```\n")

    def test_varying_output(self) -> None:
        """An ellipsis stands for a part of one line, but not for further lines."""
        self.run_page("```console\n$ echo took 3 s\ntook … s\n```\n")
        self.assertRaises(self.failureException, self.run_page, "```console\n$ echo a; echo b\na…\n```\n")
