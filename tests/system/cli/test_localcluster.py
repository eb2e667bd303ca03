"""``make cluster`` as its user sees it: three members, one of which is killed and restarted."""

import os
import re
import shlex
import signal
import socket

from tests.support.programs import require
from tests.support.servers.cases.localcluster import TIMEOUT_S, LocalClusterCase


class LocalClusterTests(LocalClusterCase):
    def test_kill_one_and_bring_it_back(self) -> None:
        """The printed commands work: put a key, kill a member, put again, restart the member, and read there. Ctrl-C
        stops all."""
        require("etcdctl", package="etcd-client")
        said = self.cluster()
        status = said.until(r"^  (.*etcdctl.* )endpoint status -w table$")
        ctl = status[1]
        kill, again = said.until(r"^  (kill -9 \d+)  # m2; then  (.*)$").groups()
        said.until("^Ctrl-C")
        endpoints = re.search(r"--endpoints=(\S+)", ctl)
        assert endpoints is not None
        first, second, third = endpoints[1].split(",")

        def at(endpoint: str, *words: str, attempts: int = 1) -> str:
            return self.shell(f"{ctl.replace(endpoints[1], endpoint)}{shlex.join(words)}", attempts)

        self.assertEqual(self.shell(f"{ctl}endpoint status").count("\n"), 3)
        self.assertEqual(at(first, "put", "k", "one"), "OK\n")
        for endpoint in (second, third):
            self.assertEqual(at(endpoint, "get", "k", "--print-value-only"), "one\n")

        self.shell(kill)
        said.until(r"^m2 ended \(killed by SIGKILL\); restart it:  " + re.escape(again))
        # What is on its way to a leader that was killed is lost, and fails after its time, as with etcd.
        self.assertEqual(at(third, "put", "k", "two", attempts=3), "OK\n")
        export, ours = said.until(r"^  (export .*)\n  (.*)endpoint status -w table$").groups()
        self.assertEqual(self.shell(f"{export}; {ours}get k --print-value-only"), "two\n")
        back = self.spawn("/bin/sh", "-c", f"exec {again}")
        # etcdctl tries again until the member is there; a linearizable read shows that it has caught up.
        self.assertEqual(
            at(second, "--dial-timeout=30s", "--command-timeout=60s", "get", "k", "--print-value-only"), "two\n"
        )

        more = self.cluster()  # leaves alone what runs
        for name in ("m1", "m2", "m3"):
            more.until(f"^{name} is already running$")
        more.until("^Ctrl-C")

        said.process.send_signal(signal.SIGINT)
        said.until("^stopping$")
        self.assertEqual(said.process.wait(TIMEOUT_S), 0)
        self.assertEqual(back.process.wait(TIMEOUT_S), 0)  # started elsewhere, stopped with the rest

    def test_start_that_fails(self) -> None:
        """If a port is taken, the member's own message is shown, and no process is left running."""
        with socket.socket() as taken:
            taken.bind(("127.0.0.1", self.first_port + 2))
            taken.listen()
            said = self.cluster()
            said.until("^twistedkv: .*" + str(self.first_port + 2))
            said.until("m2 did not start")
            said.until("Stop the server that uses this port, .* --port")
            self.assertEqual(said.process.wait(TIMEOUT_S), 1)
        for name in ("m1", "m2", "m3"):
            pid = int((self.data / name / "pid").read_text())
            self.assertRaises(ProcessLookupError, os.kill, pid, 0)
