"""The file of ``service register --file``."""

import json
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import yaml
from twisted.internet.defer import CancelledError, Deferred, execute
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.agent import servicefile
from twistedkv.agent.servicefile import ServiceFile, ServiceFileError
from twistedkv.client import Check, Instance
from twistedkv.client.discovery.registration import RegistrationSpec

FULL = """\
services:
  - name: web
    address: 10.0.0.5:8080
    tags: [v2, zürich]
    meta: {zone: a}
    weight: 10
    checks:
      - url: https://127.0.0.1:8080/health
        name: page
        interval: 5s
        timeout: 500ms
        failures: 3
        headers: {Host: shop}
        insecure: true
      - command: test -e ready
      - tcp://127.0.0.1:80
"""
WEB = "services:\n  - name: web\n    address: a:1\n"


class Case(SynchronousTestCase):
    def setUp(self) -> None:
        directory = TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.path = Path(directory.name, "services.yaml")

    def load(self, content: str | bytes) -> list[tuple[Instance | None, Sequence[Check]]]:
        self.path.write_bytes(content.encode() if isinstance(content, str) else content)
        return [(each.instance, each.checks) for each in ServiceFile(self.path).load()]


class ReadingTests(Case):
    def test_all_fields(self) -> None:
        """Each field has its effect, however the file was saved."""
        instance = Instance("web", "10.0.0.5:8080", ["v2", "zürich"], meta={"zone": "a"}, weight=10)
        options: Any = {"interval_s": 5, "timeout_s": 0.5, "failures": 3, "headers": {"Host": "shop"}, "verify": False}
        page = Check("https://127.0.0.1:8080/health", name="page", **options)
        expected = [(instance, (page, Check("test -e ready"), Check("tcp://127.0.0.1:80")))]
        for content in (
            FULL,
            FULL.replace("\n", "\r\n").encode("utf-8-sig"),
            FULL.encode("utf-16"),
            f"\ufeff{FULL}".encode("utf-16-be"),
            f"---\n{FULL}---\n",
            json.dumps(yaml.safe_load(FULL), indent="\t"),
        ):
            self.assertEqual(self.load(content), expected, content)

    def test_text_stays_text(self) -> None:
        """YAML's numbers, booleans and dates are taken as they are written."""
        ((instance, _),) = self.load(WEB + "    tags: [no, 010, 12:30]\n    meta: {version: 1.10, on: 2026-01-02}\n")
        expected = Instance("web", "a:1", ["no", "010", "12:30"], meta={"version": "1.10", "on": "2026-01-02"})
        self.assertEqual(instance, expected)

    def test_anchors(self) -> None:
        """An instance may take fields from an anchor, and override them."""
        text = "x-web: &web {name: web, weight: 2}\nservices:\n- {<<: *web, address: 'a:1'}\n"
        found = self.load(text + "- {weight: 3, <<: *web, address: 'a:2', tags: }\n")
        self.assertEqual(found, [(Instance("web", "a:1", weight=2), ()), (Instance("web", "a:2", weight=3), ())])

    def test_nothing(self) -> None:
        """Only an explicit empty list registers nothing."""
        self.assertEqual(self.load("services: []"), [])

    def test_errors(self) -> None:
        """An error is one line with the file, the line, and a fact that helps."""
        cases: list[tuple[str | bytes, int, str]] = [
            ("", 1, "empty"),
            ("# nothing\nservices:\n", 2, "[]"),
            ("- name: web\n", 1, "services"),
            (WEB + "    wieght: 2\n", 4, "'weight'"),
            (WEB + "    Tags: [a]\n", 4, "'tags'"),
            (WEB + "    port: 80\n", 4, "address"),
            (WEB + "    name: db\n", 4, "line 2"),
            (WEB + "  - {name: web, address: 'A:1'}\n", 4, "line 2"),
            (WEB + "  - name: db\n", 4, "address"),
            (WEB + "  - address: a:1\n    name: My_DB\n", 5, "My_DB"),
            (WEB + "  - name: db\n    address: a\n", 5, "port"),
            (WEB + "    tags: a, b\n", 4, "list"),
            (WEB + "    tags: [a]\n    weight: 0\n", 5, "weight"),
            (WEB + "    weight: 1.5\n", 4, "whole"),
            (WEB + "    meta: {a: [b]}\n", 4, "text"),
            (WEB.replace("name: ", "name:\xa0"), 3, "no-break"),
            (WEB + "\tweight: 2\n", 4, "tabs"),
            (WEB + "    checks:\n    - http: http://a/\n", 5, "url:"),
            (WEB + "    checks:\n    - url: a:80/health\n", 5, "http"),
            (WEB + "    checks:\n    - {url: 'tcp://a:1', command: b}\n", 5, "either"),
            (WEB + "    checks:\n    - command: ! grep -q down state\n", 5, "quotes"),
            (WEB + "    checks:\n    - command: a\n      interval: 10\n", 6, "unit"),
            (WEB + "    checks:\n    - {command: a, name: b}\n    - {command: c, name: b}\n", 6, "'b'"),
            (WEB + "    checks:\n    - {url: 'https://a', cacert: ca.pem}\n", 5, str(self.path.parent / "ca.pem")),
            (WEB + "---\n" + WEB, 5, "document"),
            (WEB + "    tags: [\x07]\n", 4, "control"),
            ((WEB + "    tags: [zürich]\n").encode("latin-1"), 4, "UTF-8"),
            ("services:\n- &a {<<: *a}\n", 2, "itself"),
            ("[" * 100 + "]" * 100, 1, "deep"),
        ]
        for content, line, fact in cases:
            with self.assertRaises(ServiceFileError, msg=content) as raised:
                self.load(content)
            place, _, cause = str(raised.exception).partition(": ")
            self.assertEqual((place, fact in cause, "\n" in cause), (f"{self.path}:{line}", True, False), cause)


class FollowingTests(Case):
    def setUp(self) -> None:
        super().setUp()
        self.clock: Any = Clock()
        self.said: list[str] = []
        self.changes: list[list[bytes]] = []
        self.patch(servicefile, "in_thread", lambda _, function: execute(function))
        self.patch(servicefile, "say", self.said.append)
        self.path.write_text(WEB)
        self.source = ServiceFile(self.path)
        self.source.load()
        following = Deferred.fromCoroutine(self.source.follow(self.clock, self.changed))
        self.addCleanup(self.failureResultOf, following, CancelledError)
        self.addCleanup(following.cancel)

    def changed(self, offers: Sequence[RegistrationSpec]) -> None:
        self.changes.append([each.key for each in offers])

    def wait(self, seconds: float = 20) -> None:
        self.clock.pump([0.5] * int(2 * seconds))

    def test_in_steps(self) -> None:
        """A file that is missing, empty or half written for two seconds is not used and not reported."""
        self.path.unlink()
        self.wait(2)
        for text in ("", WEB.replace("a:1", "a:8"), WEB.replace("a:1", "a:80")):
            self.path.write_text(text)
            self.wait(2)
        self.wait()
        self.assertEqual((self.changes, len(self.said)), ([[b"services/web/a:80"]], 1))

    def test_invalid(self) -> None:
        """A missing, empty or invalid file gets one line each, and changes nothing until it is mended."""
        self.path.unlink()
        self.wait()
        for text in ("", WEB + "    x: y\n"):
            self.path.write_text(text)
            self.wait()
        self.assertEqual((self.changes, len(self.said)), ([], 3))
        self.path.write_text("services: []")
        self.wait(4)
        self.assertEqual(self.changes, [[]])

    def test_cut_off(self) -> None:
        """A valid file that stops within a line counts only after a reload. From then on, such files count."""
        self.path.write_text(WEB.replace("a:1\n", "a:8"))
        self.wait()
        self.assertEqual((self.changes, len(self.said)), ([], 1))
        self.source.reload()
        self.wait(0.5)
        self.path.write_text(WEB.replace("a:1\n", "a:9"))
        self.wait()
        self.assertEqual(self.changes, [[b"services/web/a:8"], [b"services/web/a:9"]])

    def test_replaced(self) -> None:
        """A file that is replaced atomically is complete, so it counts within a second, however it ends."""
        new = self.path.with_name("new")
        new.write_text(WEB.replace("a:1\n", "a:8"))
        new.replace(self.path)
        self.wait(1)
        self.assertEqual(self.changes, [[b"services/web/a:8"]])

    def test_reload(self) -> None:
        """Each reload gets one answer, for a file that is the same, and for an error that is known."""
        self.source.reload()
        self.wait()
        self.assertEqual((self.changes, len(self.said)), ([[b"services/web/a:1"]], 1))
        self.path.write_text(WEB + "    x: y\n")
        self.wait(4)
        self.source.reload()
        self.wait(0.5)
        self.assertEqual((len(self.changes), [f"{self.path}:4" in each for each in self.said[1:]]), (1, [True, True]))

    def test_reload_while_written(self) -> None:
        """A reload does not make a file count that is still being written."""
        self.path.write_text(WEB.replace("a:1", "a:8"))
        self.source.reload()
        self.wait(0.5)
        self.path.write_text(WEB.replace("a:1", "a:80"))
        self.wait()
        self.assertEqual(self.changes, [[b"services/web/a:80"]])

    def test_link_swap(self) -> None:
        """Kubernetes replaces a link to the directory that has the file."""
        home = self.path.parent
        self.path.rename(home / "old")  # If it were deleted, the next file could get its inode.
        self.path.symlink_to("..data/services.yaml")
        for port in ("2", "3"):
            (home / port).mkdir()
            (home / port / "services.yaml").write_text(WEB.replace("1", port))
            (home / "..new").symlink_to(port)
            (home / "..new").replace(home / "..data")
            self.wait(1)
        self.assertEqual(self.changes, [[b"services/web/a:2"], [b"services/web/a:3"]])
