"""A cluster's life on several machines, with the default settings and the commands that the product prints."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest import SkipTest

from tests import ROOT
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.faults.network import Machine, can_create_namespaces, run_in_new_network
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import HANG_S

READY = "ready to serve client requests"


class Host:
    """A machine with a home directory, and no variables but those of a new account."""

    def __init__(self, number: int, home: Path, stack: ExitStack) -> None:
        self.machine, self.home, self._stack = Machine(number), home, stack
        self.address = self.machine.address
        self.member: subprocess.Popen[str]
        home.mkdir()

    def _options(self) -> dict[str, Any]:
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        variables = {"HOME": str(self.home), "PATH": path, "PYTHONPATH": str(ROOT)}
        return {"cwd": self.home, "env": variables, "stdin": subprocess.DEVNULL, "text": True}

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        words = shlex.split(line)
        return self.machine.run(subprocess.run, words, capture_output=True, timeout=HANG_S, **self._options())

    def run(self, line: str) -> str:
        """Standard output and standard error of a command that has to succeed."""
        ended = self.attempt(line)
        assert ended.returncode == 0, ended
        return ended.stdout + ended.stderr

    def start(self, line: str, ready: str) -> tuple[subprocess.Popen[str], str]:
        """Start a command, and return it with its output when that has ``ready``."""
        log = self.home.with_name(f"{self.home.name}-{line.split()[0]}.log")
        with log.open("w") as file:
            process = self.machine.run(subprocess.Popen, shlex.split(line), stdout=file, stderr=file, **self._options())
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        until(f"{log.name} has {ready!r}", lambda: ready in log.read_text() or process.poll() is not None, HANG_S)
        assert ready in log.read_text(), log.read_text()
        return process, log.read_text()

    def serve(self, line: str) -> None:
        self.member, _ = self.start(line, READY)

    def stop(self) -> None:
        self.member.terminate()
        self.member.wait(HANG_S)


def printed(beginning: str, output: str) -> str:
    """The command that is on a line of its own, or in backticks."""
    found = re.search(rf"(?m)(?:^ *|`)({beginning}[^`\n]*)", output)
    assert found, output
    return found[1]


def live(directory: Path, storage: str) -> dict[str, str]:
    """Returns what the administrator and the client see after each stage."""
    seen = {}
    with ExitStack() as stack:
        a, b, c, d, client = (Host(n, directory / name, stack) for n, name in enumerate([*"abcd", "client"], 1))

        def client_reads(stage: str) -> None:
            seen[stage] = client.run("tkv get greeting --print-value-only").strip()

        a.serve(f"twistedkv --name=a --address={a.address}")
        client.run(printed("tkv login", a.run("tkv user invite shop")))
        client.run("tkv put greeting hello")
        client.start(f"tkv service register web {client.address}:80 --ttl=5s", "")
        until("the instance is registered", lambda: "passing" in a.attempt("tkv service list").stdout, HANG_S)

        join_b = printed("twistedkv --join", a.run(f"tkv member add b --peer-urls=https://{b.address}:2380"))
        client_reads("before b starts")
        b.serve(join_b)
        c.serve(printed("twistedkv --join", a.run("tkv member invite c")))
        saved = client.home / ".config" / "twistedkv" / "members"
        until(
            "the registration knows c", lambda: c.address in "".join(map(Path.read_text, saved.glob("*.json"))), HANG_S
        )

        a.machine.unplug()
        a.member.kill()
        until("there is a new leader", lambda: b.attempt("tkv put leader new").returncode == 0, HANG_S)
        client_reads("without a")
        b.run("tkv del --prefix services/")  # only a registration that has failed over can write its key again
        until("the instance is back", lambda: "passing" in b.attempt("tkv service list").stdout, HANG_S)

        shutil.rmtree(a.home)
        a.home.mkdir()
        a.machine.plug_in()
        replacing, output = b.start(printed("tkv member replace", b.attempt("tkv doctor").stdout), "Waiting for a")
        a.serve(printed("twistedkv --join", output))
        assert replacing.wait(HANG_S) == 0
        seen["members"] = c.run("tkv member list")

        b.stop()
        (b.home / "b.toml").write_text(f'storage = "{storage}"\n')
        moved = f"{join_b} --config-file=b.toml"
        b.run(printed("tkv storage copy", b.attempt(moved).stderr))
        b.serve(moved)
        seen["PostgreSQL"] = b.run(f"tkv storage check {storage}")
        a.stop()
        client_reads("with PostgreSQL")

        b.run(f"tkv snapshot save {d.home / 'backup.db'}")
        shutil.copytree(b.home / "b.twistedkv" / "pki", d.home / "pki")
        b.stop()
        c.stop()
        d.serve(printed("twistedkv --name", d.run(f"tkv snapshot restore backup.db --ca=pki --address={d.address}")))
        seen["restored"] = client.run(f"tkv --profile=shop --endpoints=https://{d.address}:2379 get greeting").split()[
            1
        ]
    return seen


class LifeTests(ServerCase):
    def test_life(self) -> None:
        """A cluster grows from one member, loses that one, moves to PostgreSQL and is restored. Its client follows."""
        if not can_create_namespaces():
            raise SkipTest("only root can create network namespaces")
        server = Server()
        self.addCleanup(server.remove)
        seen = run_in_new_network(live, self.directory, server.storage)
        members = seen.pop("members")
        for number, name in enumerate("abc", 1):
            self.assertIn(f"{name}, https://10.98.{number}.2:2380, https://10.98.{number}.2:2379, false", members)
        self.assertEqual(members.count("\n"), 3)
        self.assertIn("no faults", seen.pop("PostgreSQL"))
        self.assertEqual(seen, dict.fromkeys(["before b starts", "without a", "with PostgreSQL", "restored"], "hello"))
