"""The commands in docs/http.md, and the scripts in examples/http, work with the real curl, Node.js and nginx."""

import os
import re
import shutil
import signal
import socket
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Final
from urllib.parse import quote

from tests import ROOT
from tests.support.manual.documentation import Block, DocumentationCase, blocks
from tests.support.manual.examplefiles import example
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports
from tests.system.docs.examples import announced, python_examples
from twistedkv.client import BlockingClient

PAGE: Final = (ROOT / "docs" / "http.md").read_text()

_COMMAND: Final = re.compile(r"^\$ (?P<script>.*\n(?:  .*\n)*)(?P<output>(?:(?!\$ ).*\n)*)", re.MULTILINE)
_SCRIPTS: Final = (
    example("http/follow.sh"),
    example("http/health.py"),
    example("http/lock.sh"),
    example("http/request.sh"),
    example("http/visits.mjs"),
    example("http/visits.py"),
    example("http/watch.py"),
)
_OTHER_CA: Final = "REQUESTS_CA_BUNDLE=/dev/null"  # This variable must not override the CA that a program specifies.
_LOCK: Final = "locks/job"
_LOCK_TIMES: Final = "ttl=30 interval=5 timeout=5"
_PATIENT_TIMES: Final = "ttl=3600 interval=1 timeout=600"  # With these times, no lock expires on a busy machine.

# Takes the place of tkv. It notes each request, and can lose the response to the next one.
_TKV: Final = """#!/bin/bash
echo "$*" >> "requests-$WHO"
if rm "lose-$WHO" 2>/dev/null; then
  {tkv} "$@" > /dev/null
  exit 56
fi
exec {tkv} "$@"
"""
# Runs until it is told to end, and notes when it runs.
_JOB: Final = """
trap 'echo "$WHO stopped" >> jobs; exit' TERM
echo "$WHO begins" >> jobs
until [ -e "end-$WHO" ]; do sleep 0.1; done
echo "$WHO ends" >> jobs
exit 3
"""
_NGINX: Final = """
pid nginx.pid; daemon off; master_process off;
events {{}}
http {{
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; scgi_temp_path tmp; uwsgi_temp_path tmp;
    gzip on; gzip_types text/plain; gzip_min_length 1;
    server {{ listen 127.0.0.1:{port}; {location} }}
}}
"""


def _is_shown(output: str, shown: str) -> bool:
    """Whether a page shows this output. An ellipsis stands for any text, or on a line of its own for any lines."""
    lines = "".join(f"{line.rstrip()}\n" for line in output.splitlines())
    pattern = re.sub("(?m)^…\\\\\n", r"(?:.*\\n)*", re.escape(shown)).replace("…", ".*")
    return re.fullmatch(pattern, lines) is not None


class _PageCase(DocumentationCase):
    """A new member, and the scripts."""

    def setUp(self) -> None:
        super().setUp()
        require("curl", package="curl")
        for script in _SCRIPTS:
            (self.directory / script.name).write_text(self.localized(script.read_text()))
        (self.home / ".curlrc").write_text("no-progress-meter\n")  # as in a terminal
        self.start_member()

    def start_member(self) -> None:
        self.run_block(Block("", "sh", "twistedkv --data-dir=data\n"))
        self.member = self._terminals[-1]

    def connect(self) -> BlockingClient:
        files = self.directory / "data" / "pki"
        client = BlockingClient(
            f"https://127.0.0.1:{self.client_port}",
            ca_file=files / "ca.crt",
            cert_file=files / "client.crt",
            key_file=files / "client.key",
            timeout_s=HANG_S,
        )
        self.addCleanup(client.close)
        return client

    def text_of(self, name: str) -> str:
        """The content of a file; empty if it does not exist yet."""
        path = self.directory / name
        return path.read_text() if path.exists() else ""

    def _environment(self) -> dict[str, str]:
        patient = {"TWISTEDKVCTL_DIAL_TIMEOUT": "60s", "TWISTEDKVCTL_COMMAND_TIMEOUT": "60s", "no_proxy": "*"}
        return super()._environment() | patient


class CommandTests(_PageCase):
    def check(self, script: str, shown: str) -> None:
        """Run one command, and compare its output. A stream has to show its events while it is still open."""
        process, log = self._spawn(script)
        if "curl -N" in script:

            def has_events() -> bool:
                return _is_shown(log.read_text(), f"{shown}…\n")

            until(f"the stream has the events: {script}", has_events, HANG_S)
            self.assertIsNone(process.poll())
            return
        self.assertEqual(process.wait(HANG_S), 0, f"{script}{log.read_text()}")
        self.assertTrue(_is_shown(log.read_text(), shown), f"{script}{log.read_text()}")

    def test_commands(self) -> None:
        """Each command prints what the page shows. So do the commands with curl in the README."""
        sessions = [block.code for block in blocks(PAGE) if block.language == "console"]
        commands = [command for session in sessions for command in _COMMAND.finditer(session)]
        self.assertEqual(len(commands), PAGE.count("\n$ "))
        polls = []
        for command in commands:
            if "?wait=" in command["script"]:  # the next command runs in a second terminal
                polls.append((*self._spawn(command["script"]), command["output"]))
            else:
                self.check(command["script"], command["output"])
        ((poll, log, shown),) = polls
        self.assertEqual(poll.wait(HANG_S), 0, log.read_text())
        self.assertTrue(_is_shown(log.read_text(), shown), log.read_text())
        with_requests, with_httpx = python_examples("http.md")
        for program in (with_requests, with_httpx):
            (self.directory / "program.py").write_text(self.localized(program))
            self.check(f"{_OTHER_CA} python program.py", *(f"{line}\n" for line in announced(program)))
        readme = blocks((ROOT / "README.md").read_text())
        (with_curl,) = (block for block in readme if "$ curl" in block.code)
        self.connect().put("greeting", "hello")
        self.run_block(with_curl)

    def test_clients(self) -> None:
        """The programs for Node.js, requests and treq work. requests increments a missing key and an existing one."""
        require("node", package="nodejs")
        self.check("node visits.mjs", "1 2 3\n")
        self.check(f"{_OTHER_CA} python visits.py", "4\n")
        self.connect().delete("visits")
        self.check("python visits.py", "1\n")
        self.check("python health.py", "200\n")

    def test_websocket(self) -> None:
        """One WebSocket carries two watches, and reports their changes."""
        _, log = self._spawn("exec python watch.py a b")
        until("both watches have started", lambda: log.read_text() == "watching\n" * 2, HANG_S)
        kv = self.connect()
        kv.put("b", "one")
        kv.delete("b")
        until("both changes are printed", lambda: log.read_text().endswith("PUT b one\nDELETE b \n"), HANG_S)

    def test_other_certificates(self) -> None:
        """curl works with the files from an invitation, and with those from ``certs/make.py``."""
        start, curl = (block for block in blocks(PAGE) if block.language == "sh")
        self.run_block(Block("", "sh", "$(tkv user invite shop) --directory=shop-certs\n"))
        self.check(curl.code.replace("certs/", "shop-certs/"), '{"health":"true"…\n')
        self.stop_servers()
        (self.directory / "certs").mkdir()
        shutil.copy(ROOT / "certs" / "make.py", self.directory / "certs")
        self.run_block(start)
        self.check(curl.code, '{"health":"true"…\n')

    def test_nginx(self) -> None:
        """Through nginx, each key keeps its name, conditions hold, and a stream is not buffered."""
        nginx = shutil.which("nginx", path="/usr/sbin") or require("nginx", package="nginx-light")
        location = example("http/nginx.conf").read_text()
        (port,) = free_ports(1)
        location = location.replace("/etc/nginx/kv", str(self.directory / "data" / "pki"))
        (self.directory / "nginx.conf").write_text(self.localized(_NGINX.format(port=port, location=location)))
        self._spawn(f"{nginx} -p . -e stderr -c nginx.conf")
        until("nginx listens", lambda: _listens(port), HANG_S)
        proxy = self.enterContext(closing(HTTPConnection("127.0.0.1", port, timeout=HANG_S)))
        kv = self.connect()

        def ask(method: str, target: str, headers: dict[str, str]) -> tuple[int, str]:
            proxy.request(method, target, target.encode() if method == "PUT" else None, headers)
            with proxy.getresponse() as response:
                response.read()
                return response.status, response.getheader("ETag", "")

        named = {"/registry/a": "/kv//registry/a", "50% off?": "/kv/50%25%20off%3F", "a/": "/kv/a%2F"}
        named |= {key: f"/kv?key={quote(key)}" for key in ("a/../b", "../../x", "a\0b")}
        for key, target in named.items():
            self.assertEqual(ask("PUT", target, {})[0], 201, target)
            self.assertEqual(kv.get_text(key), target)
        _, etag = ask("GET", "/kv/a%2F", {"Accept-Encoding": "gzip"})
        self.assertEqual(ask("PUT", "/kv/a%2F", {"If-Match": etag, "Origin": f"http://127.0.0.1:{port}"})[0], 200)
        proxy.request("GET", "/kv/", headers={"Accept": "text/event-stream"})
        with proxy.getresponse() as stream:
            self.assertIn(b"event: ready\n", iter(stream.readline, b""))


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class RecipeTests(_PageCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = self.connect()
        tkv = shutil.which("tkv", path=self._environment()["PATH"])
        (self.home / "tkv").write_text(_TKV.format(tkv=f"'{tkv}'"))
        (self.home / "tkv").chmod(0o755)
        (self.directory / "job.sh").write_text(_JOB)
        script = self.text_of("lock.sh")
        self.assertIn(_LOCK_TIMES, script)
        (self.directory / "lock.sh").write_text(script.replace(_LOCK_TIMES, _PATIENT_TIMES))

    def run_as(self, who: str, command: str) -> subprocess.Popen[bytes]:
        process, _ = self._spawn(f'WHO={who} PATH="$HOME:$PATH" exec {command}')
        self.addCleanup(_terminate, process, self.directory / f"end-{who}")
        return process

    def contend(self, who: str) -> subprocess.Popen[bytes]:
        return self.run_as(who, "bash lock.sh job sh job.sh")

    def wait_for(self, name: str, text: str, count: int = 1) -> None:
        until(f"{name} has {text!r} {count} times", lambda: self.text_of(name).count(text) >= count, HANG_S)

    def test_settings_loop(self) -> None:
        """The file follows the key across its deletion and a restart, and the command runs once for each change."""
        self.run_as("loop", "bash follow.sh settings/shop shop.conf sh -c 'cat shop.conf >> seen'")
        self.wait_for("requests-loop", "wait=")
        self.kv.put("settings/shop", "one\r\n\r\ntwo")
        self.wait_for("seen", "two")
        self.kv.delete("settings/shop")
        self.wait_for("requests-loop", 'If-None-Match: "0"', count=2)
        self.assertIn("two", self.text_of("shop.conf"))
        os.killpg(self.member.pid, signal.SIGINT)
        self.member.wait(HANG_S)
        self.start_member()
        self.connect().put("settings/shop", "three")
        self.wait_for("seen", "three")
        self.assertEqual((self.directory / "seen").read_bytes(), b"one\r\n\r\ntwo\nthree\n")

    def test_two_contenders(self) -> None:
        """The second waits while the first renews the lock. The first has lost the response that gave it the lock."""
        (self.directory / "lose-a").touch()
        first = self.contend("a")
        self.wait_for("jobs", "a begins")
        second = self.contend("b")
        self.wait_for("requests-b", "wait=")
        self.wait_for("requests-a", "PUT", count=self.text_of("requests-a").count("PUT") + 2)
        for who in "ab":
            (self.directory / f"end-{who}").touch()
        self.assertEqual([first.wait(HANG_S), second.wait(HANG_S)], [3, 3])
        self.assertEqual(self.text_of("jobs").splitlines(), ["a begins", "a ends", "b begins", "b ends"])
        self.assertIsNone(self.kv.get_text(_LOCK))

    def test_lost_lock(self) -> None:
        """A holder whose lock has gone to another stops its job, and leaves the other's lock alone."""
        holder = self.contend("a")
        self.wait_for("jobs", "a begins")
        self.kv.put(_LOCK, "another")
        self.assertEqual(holder.wait(HANG_S), 76)
        self.assertEqual(self.text_of("jobs").splitlines(), ["a begins", "a stopped"])
        self.assertEqual(self.kv.get_text(_LOCK), "another")


def _terminate(script: subprocess.Popen[bytes], end_of_job: Path) -> None:
    end_of_job.touch()
    if script.poll() is None:
        os.killpg(script.pid, signal.SIGTERM)
    script.wait(HANG_S)
