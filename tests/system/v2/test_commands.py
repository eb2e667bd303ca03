"""``twistedkvctl v2``."""

import contextlib
import os
import pty
import select
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import partial

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.clients.v2 import V2Request
from tests.support.commands.v2 import V2Scenarios
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb.rpc_pb2 import AuthenticateRequest, RangeRequest


class V2Tests(V2Scenarios, CommandCase):
    kind = TwistedkvProcess

    def test_interrupted(self) -> None:
        """Ctrl-C stops an export between transactions, and the next run continues it."""
        self.start_with_v2(("--enable-v2", "--max-txn-ops=2"))
        for number in range(200):
            self.set(f"/{number:04}", f"value={'x' * 50_000}")
        for _ in range(10):  # on a busy machine, the export may end before the signal arrives
            said = self.interrupt_export()
            if b"Stopped" in said:
                break
            self.tkv("del", "--prefix", "/")
        self.assertIn(b"Run the command again to continue.", said)
        self.assertNotIn(" 0 unchanged", self.tkv("v2", "export", "--yes"))
        self.assertEqual(len(self.tkv("get", "--prefix", "/", "--keys-only").split()), 200)

    def interrupt_export(self) -> bytes:
        """Press Ctrl-C after the first transaction of an export. Returns its errors."""
        client = self.client(self.server)
        command = [sys.executable, "-m", "twistedkv.cli", "v2", "export", "--yes"]
        with subprocess.Popen(
            command, env=self.environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE
        ) as process:
            assert process.stderr is not None
            first = RangeRequest(key=b"/0000", count_only=True)
            until("a transaction is written", lambda: any(client.call(first).message.count for _ in range(20)))
            os.kill(self.server.pid, signal.SIGSTOP)  # so that the export cannot end before the signal arrives
            process.send_signal(signal.SIGINT)
            said = process.stderr.read()
            os.kill(self.server.pid, signal.SIGCONT)
        return said

    def answer_after(self, meanwhile: Callable[[], object], *arguments: str) -> str:
        """Run a command on a terminal, and agree after something has happened. Returns what it prints."""
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        command = [sys.executable, "-m", "twistedkv.cli", "v2", *arguments]
        process = subprocess.Popen(command, env=self.environment(), stdin=theirs, stdout=theirs, stderr=theirs)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        os.close(theirs)

        def read() -> bytes:
            self.assertTrue(select.select([ours], [], [], 60)[0], "the command prints nothing")
            return os.read(ours, 4096)

        shown = b""
        while b"[y/N]" not in shown:
            shown += read()
        meanwhile()
        os.write(ours, b"y\n")
        with contextlib.suppress(OSError):  # the end of the other side
            while data := read():
                shown += data
        return shown.decode()

    def test_somebody_writes_during_the_question(self) -> None:
        """No command overwrites or deletes what was written after its preview."""
        self.start_with_v2()
        self.put_all({"/a/key": "v3"})
        for value in ("created", "changed"):
            self.assertIn("somebody else", self.answer_after(partial(self.set, "/a/key", f"value={value}"), "import"))
            self.assertEqual(self.node("/a/key")["value"], value)
        self.assertIn("/a/key has changed", self.answer_after(partial(self.put_all, {"/a/key": "theirs"}), "export"))
        self.assertEqual(self.v3_keys(), {"/a/key": "theirs"})
        self.assertIn("somebody else", self.answer_after(partial(self.set, "/a/new"), "delete", "/a"))
        self.assertIsNotNone(self.node("/a/new"))
        self.assertIn("Deleted 2 keys", self.answer_after(lambda: None, "delete", "/a"))
        self.assertIsNone(self.node("/a"))

    def enable_authentication(self) -> str:
        """Add the users root and shop, and return a token of root."""
        for command in ("user add root:pw", "user add shop:pw", "auth enable"):
            self.tkv(*command.split())
        return self.client(self.server).call(AuthenticateRequest(name="root", password="pw")).message.token

    def test_with_authentication(self) -> None:
        """By default, the commands work only for root. doctor does not take the refusal for a sign of v2 keys."""
        self.start_with_v2(("--bcrypt-cost=4",))
        self.set("/key")
        token = self.enable_authentication()
        self.assertIn("--enable-v2=true", self.refusal("v2", "delete", "--yes", "--user=shop:pw"))
        self.assertIn("1 new", self.tkv("v2", "export", "--yes", f"--auth-jwt-token={token}"))
        self.assertIn("v2 export", self.tkv("doctor", "--user=root:pw"))
        self.assertIn("keys: 1", self.tkv("v2", "delete", "--yes", "--user=root:pw"))
        self.assertNotIn("v2 export", self.tkv("doctor", "--user=shop:pw"))
        self.assertIn("1 new", self.tkv("v2", "import", "--yes", "--user=root:pw"))

    def test_token_beside_users_of_the_v2_api(self) -> None:
        """With --enable-v2=true, a client that has only a token is a guest there."""
        self.start_with_v2(("--enable-v2=true", "--bcrypt-cost=4"))
        self.set("/key")
        self.v2.ask(V2Request("PUT", b"/v2/auth/users/root", b'{"user":"root","password":"v2"}'))
        self.assertEqual(self.v2.ask(V2Request("PUT", b"/v2/auth/enable", b"")).status, 200)
        self.assertIn("1 new", self.tkv("v2", "export", "--yes", f"--auth-jwt-token={self.enable_authentication()}"))

    def test_without_the_v2_api(self) -> None:
        """If the v2 API is off, the commands say so."""
        self.start_with_v2(("--enable-v2=false",))
        for command in ("export", "import", "delete"):
            self.assertIn("has no v2 API: --enable-v2 is off", self.refusal("v2", command, "--yes"))
