"""``make-mirror``."""

import json
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests import ROOT
from tests.support.clients.etcdctl import environment_for
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.commands.operations import ctl, enable_users
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess


class MirrorCase(CommandCase):
    """Tests with a source, which has the keys ``from/0`` to ``from/2`` and ``other``, and an empty destination."""

    kind: type[ServerProcess] = TwistedkvProcess
    login: tuple[str, ...] = ()  # for the test's own commands at the destination

    def setUp(self) -> None:
        super().setUp()
        self.source, self.destination = self.start(self.kind, self.kind, plaintext=True)
        self.server = self.source
        self.put_all(dict.fromkeys(("from/0", "from/1", "from/2", "other"), "x"))

    def mirror(self, *options: str) -> subprocess.Popen[bytes]:
        """Start a mirror from ``from/`` to ``to/``."""
        arguments = ["make-mirror", "--prefix=from/", "--dest-prefix=to/", "--max-txn-ops=2", *options]
        command = [sys.executable, "-m", "twistedkv.cli", *arguments, self.destination.endpoint]
        with self.path("errors").open("w") as errors:
            process = subprocess.Popen(
                command, env=environment_for(self.source), cwd=ROOT, stdout=subprocess.DEVNULL, stderr=errors
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def at_destination(self, *arguments: str) -> str:
        """Run a command at the destination, and return its output."""
        ended = ctl(self.destination, *self.login, *arguments)
        self.assertEqual(ended.status, 0, ended.stderr)
        return ended.stdout.decode()

    def until_copy_is(self, expected: str) -> None:
        """Wait until the destination has these keys and values, and no others."""
        until(f"the copy is {expected}", lambda: self.at_destination("get", "", "--prefix").split() == expected.split())

    def until_said(self, text: str) -> None:
        """Wait for a text on the mirror's standard error."""
        until(f"the mirror says {text}", lambda: text in self.path("errors").read_text())

    @contextmanager
    def stopped(self, mirror: subprocess.Popen[bytes], server: ServerProcess) -> Iterator[None]:
        """Restart a server, and keep the mirror from seeing anything until the end of the block."""
        mirror.send_signal(signal.SIGSTOP)
        server.kill9()
        server.start()
        yield
        mirror.send_signal(signal.SIGCONT)

    def save(self, server: ServerProcess) -> None:
        """Keep a copy of a server's data for :meth:`restore`."""
        server.kill9()
        shutil.copytree(server.directory / "data", self.path("saved"))
        server.start()

    def restore(self, server: ServerProcess) -> None:
        """Restart a server with the data from :meth:`save`, and so with the same cluster ID."""
        server.kill9()
        shutil.rmtree(server.directory / "data")
        shutil.copytree(self.path("saved"), server.directory / "data")
        server.start()


class MirrorTests(MirrorCase):
    def test_mirror(self) -> None:
        """All keys with the prefix are copied, and then every change, until Ctrl-C."""
        mirror = self.mirror()
        self.until_copy_is("to/0 x to/1 x to/2 x")
        self.tkv("del", "from/1")
        self.tkv("put", "from/3", "x")
        self.until_copy_is("to/0 x to/2 x to/3 x")
        mirror.send_signal(signal.SIGINT)
        self.assertEqual(mirror.wait(HANG_S), -signal.SIGINT)

    def test_prune(self) -> None:
        """Keys that the source lacks are counted, or deleted if they have the destination's prefix."""
        for key in ("to/a", "to/b", "top"):
            self.at_destination("put", key, "y")
        mirror = self.mirror()
        self.until_said(": 2;")
        self.until_copy_is("to/0 x to/1 x to/2 x to/a y to/b y top y")
        mirror.kill()
        self.mirror("--prune")
        self.until_copy_is("to/0 x to/1 x to/2 x top y")
        self.refusal("make-mirror", "--prune", "--rev=2", self.destination.endpoint, status=128)

    def test_lost_history(self) -> None:
        """Changes that were compacted are copied, also deletions. Equal keys and those of others stay as they are."""
        mirror = self.mirror()
        self.until_copy_is("to/0 x to/1 x to/2 x")
        self.at_destination("put", "to/own", "y")
        with self.stopped(mirror, self.source):
            self.tkv("del", "from/1")
            self.tkv("put", "from/2", "z")
            self.tkv("compact", str(self.tkv_json("put", "other", "z")["header"]["revision"]))
        self.until_copy_is("to/0 x to/2 z to/own y")
        self.assertEqual(json.loads(self.at_destination("get", "to/0", "-w", "json"))["kvs"][0]["version"], 1)

    def test_restart_causes_one_comparison(self) -> None:
        """Each comparison reports the key that the source lacks. The test lasts for the life of another key."""
        self.at_destination("put", "to/own", "y")
        mirror = self.mirror()
        self.until_said("--prune")
        self.source.kill9()
        self.source.start()
        self.tkv("put", "--ttl=5", "from/3", "x")
        until("the key has expired", lambda: not self.tkv("get", "from/3"))
        self.until_copy_is("to/0 x to/1 x to/2 x to/own y")
        self.assertIsNone(mirror.poll())
        self.assertEqual(self.path("errors").read_text().count("--prune"), 2)

    def test_restored_destination(self) -> None:
        """The copy is repaired although the source is quiet, the ID is the same, and the revision is higher."""
        mirror = self.mirror()
        self.until_copy_is("to/0 x to/1 x to/2 x")
        self.save(self.destination)
        self.tkv("del", "from/1")
        self.tkv("put", "from/2", "z")
        self.until_copy_is("to/0 x to/2 z")
        with self.stopped(mirror, self.destination):
            self.restore(self.destination)
            for _ in range(3):
                self.at_destination("put", "top", "y")
        self.until_copy_is("to/0 x to/2 z top y")

    def test_restored_source(self) -> None:
        """The keys that the source has lost are deleted only by a new start with --prune."""
        self.save(self.source)
        self.tkv("put", "from/3", "x")
        mirror = self.mirror()
        self.until_copy_is("to/0 x to/1 x to/2 x to/3 x")
        self.restore(self.source)
        self.assertEqual(mirror.wait(HANG_S), 1)
        self.until_copy_is("to/0 x to/1 x to/2 x to/3 x")
        self.tkv("put", "from/4", "x")
        mirror = self.mirror("--prune")
        self.until_copy_is("to/0 x to/1 x to/2 x to/4 x")
        self.restore(self.source)
        self.assertEqual(mirror.wait(HANG_S), 1)
        self.until_copy_is("to/0 x to/1 x to/2 x to/4 x")

    def test_late_write(self) -> None:
        """The mirror waits for a stalled destination, and undoes a write that is applied after a later one."""
        self.mirror("--command-timeout=2s")
        self.until_copy_is("to/0 x to/1 x to/2 x")
        self.destination.pause()
        self.tkv("put", "from/1", "late")
        self.until_said("Waiting")
        self.destination.resume()
        self.tkv("del", "from/1")
        self.tkv("put", "from/2", "z")
        self.until_copy_is("to/0 x to/2 z")
        self.at_destination("put", "to/1", "late")
        self.until_copy_is("to/0 x to/2 z")

    def test_revision(self) -> None:
        """With --rev, older keys are never copied, and a destination that has lost changes ends the mirror."""
        self.at_destination("put", "to/0", "old")
        self.save(self.destination)
        mirror = self.mirror("--rev=4")
        self.until_copy_is("to/0 old to/2 x")
        with self.stopped(mirror, self.source):
            self.tkv("del", "from/0")
            self.tkv("put", "from/3", "x")
            self.tkv("compact", str(self.tkv_json("put", "other", "z")["header"]["revision"]))
        self.until_copy_is("to/2 x to/3 x")
        self.restore(self.destination)
        self.assertEqual(mirror.wait(HANG_S), 1)
        self.assertEqual(self.mirror("--rev=4").wait(HANG_S), 1)  # The revision has been compacted.

    def test_user_who_may_only_write(self) -> None:
        enable_users(self.client(self.destination), "secret")
        self.login = ("--user=root:secret",)
        for line in (
            "user add copier:secret",
            "role add copier",
            "role grant-permission copier write to/ --prefix",
            "user grant-role copier copier",
        ):
            self.at_destination(*line.split())
        self.save(self.destination)
        self.assertEqual(self.mirror("--dest-user=copier:secret", "--prune").wait(HANG_S), 1)
        self.until_copy_is("")
        self.mirror("--dest-user=copier:secret")
        self.until_copy_is("to/0 x to/1 x to/2 x")
        self.restore(self.destination)
        self.until_copy_is("to/0 x to/1 x to/2 x")

    def test_overlap_in_one_cluster(self) -> None:
        """The mirror never changes its source, whatever the address of the destination is."""
        self.put_all({"from/from/0": "y"})
        before = self.tkv("get", "", "--prefix")
        address = self.source.endpoint.replace("127.0.0.1", "localhost")
        for options in (
            "--dest-prefix=from/",
            "--dest-prefix=from/to/",
            "--no-dest-prefix --prune",
            "--no-dest-prefix",
        ):
            self.refusal("make-mirror", "--prefix=from/", *options.split(), address, status=128)
        self.assertEqual(self.tkv("get", "", "--prefix"), before)

    def test_separate_clusters_with_one_id(self) -> None:
        self.save(self.source)
        self.restore(self.destination)
        self.tkv("put", "from/3", "x")
        self.mirror("--dest-prefix=from/")
        self.until_copy_is("from/0 x from/1 x from/2 x from/3 x other x")
