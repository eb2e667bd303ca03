"""``service register``, ``run``, ``watch`` and ``render`` with real programs, signals and files."""

import json
import os
import signal
import socket
import sys
import threading
from typing import Any

from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.system.client.programs import ProgramCase
from twistedkv.client import Key

# Prints $A, and then the name of each signal. A line of input is its exit status.
_REPORTER = """
import os, signal, sys
for name in ("TERM", "INT", "HUP", "USR1", "WINCH"):
    signal.signal(signal.Signals["SIG" + name], lambda *_, name=name: os.write(1, name.encode() + b"\\n"))
os.write(1, os.environ.get("A", "ready").encode() + b"\\n")
sys.exit(int(os.read(0, 2)))
"""
REPORTER = ("--", sys.executable, "-Sc", _REPORTER)
REGISTER = ("service", "register", "web", "10.0.0.5:80")
RESTART = ("run", "--env=s/", "--on-change=restart", "--settle=10ms")


class Case(ProgramCase):
    longest_s = 120.0

    def tkv(self, *arguments: str, setup: str = "") -> Any:
        """Start a command, after a line of Python."""
        code = (
            f"import os, signal; os.chdir({str(self.directory)!r}); {setup}\nfrom twistedkv.cli.main import run; run()"
        )
        self.command = self.python("-c", code, f"--endpoints={self.server.endpoint}", *arguments)
        return self.command

    def once(self, *arguments: str, status: int = 0) -> str:
        ended = run(TWISTEDKVCTL, [f"--endpoints={self.server.endpoint}", *arguments], os.environ, self.directory)
        self.assertEqual(ended.status, status, ended)
        return ended.stdout.decode()

    def expect(self, line: str, after: int = 0) -> None:
        if after:
            self.command.send_signal(after)
        self.assertEqual(self.command.stdout.readline(), f"{line}\n")

    def end_program(self, status: int) -> None:
        print(status, file=self.command.stdin, flush=True)

    def expect_end(self, status: int) -> None:
        self.assertEqual((self.command.stdout.read(), self.command.wait()), ("", status))

    def until_instances(self, count: int) -> None:
        changed = threading.Semaphore(0)
        with self.kv.mirror("services/", lambda _: changed.release()) as mirror:
            while len(mirror) != count:
                changed.acquire()

    def files(self) -> dict[str, str]:
        return {each.name: each.read_text() for each in self.directory.glob("*out*")}


class BadInputTests(Case):
    def test_one_line(self) -> None:
        """Bad input gets one line, starts no program, and changes no key or file."""
        for name, text in {"out": "old", "good": "new", "bad": "{{ key('none') }}"}.items():
            (self.directory / name).write_text(text)
        (self.directory / "loop").symlink_to("loop")
        revision = self.kv.put("s/a", "\0")
        for line in (
            "service register Web a:1",
            "service register web 0.0.0.0:1",
            "service register web a:1 --check=tcp://a",
            "service register web a:1 --drain=-1s",
            "service register web a:1 -- no-such-program",
            "run --env=s/",
            "run --env=t/ --on-change=never",
            "render bad out",
            "render good good",
            "render good loop",
            "render good none/out",
            "render good - --watch",
            "render good out --watch --settle=-1s",
        ):
            words = f"--endpoints={self.server.endpoint} {line}{'' if ' -- ' in line else ' -- echo started'}".split()
            ended = run(TWISTEDKVCTL, words, os.environ, self.directory)
            self.assertEqual((ended.status > 0, ended.stdout), (True, b""), line)
            self.assertRegex(ended.stderr, rb"\AError: .*\n(Hint: .*\n)?\Z", line)
        self.assertEqual((self.files(), self.kv.put("a", "")), ({"out": "old"}, revision + 1))

    def test_name_with_invalid_bytes(self) -> None:
        """A name must be text, unlike a key."""
        self.assertEqual(self.once("role", "add", "\udcff", status=128), "")

    def test_no_permission(self) -> None:
        """A missing permission ends even the commands that outlast an outage, before their program starts."""
        (self.directory / "template").write_text("{{ key('a') }}")
        for line in ("user add root:a", "user grant-role root root", "user add guest:b", "auth enable"):
            self.once(*line.split())
        for words in (REGISTER, RESTART, ("render", "template", "out", "--watch")):
            self.assertEqual(self.once("--user=guest:b", *words, "--", "echo", "started", status=1), "")
        self.assertEqual(self.files(), {})


class RegisterTests(Case):
    def test_signals(self) -> None:
        """SIGTERM removes the instance first; only it ends the drain early, and other signals always go through."""
        self.tkv(*REGISTER, "--tag=v2", "--drain=1h", *REPORTER)
        self.expect("ready")
        self.until_instances(1)
        self.assertRegex(self.once("service", "list"), r"web +10\.0\.0\.5:80 +v2 +\d+s")
        self.assertEqual(json.loads(self.once("service", "list", "--tag=v1", "-w", "json")), [])
        for name in ("HUP", "USR1", "WINCH"):
            self.expect(name, after=signal.Signals[f"SIG{name}"])
        self.command.terminate()
        self.until_instances(0)
        self.expect("HUP", after=signal.SIGHUP)
        self.expect("TERM", after=signal.SIGTERM)
        self.expect("USR1", after=signal.SIGUSR1)
        self.end_program(7)
        self.expect_end(7)

    def test_program_that_ignores_sigterm_is_killed(self) -> None:
        """Even without a cluster, a program gets SIGTERM after the drain, and is killed if it does not end."""
        setup = "from twistedkv.agent.supervisor import program; program.KILL_AFTER_S = 0"
        self.tkv(*REGISTER, "--command-timeout=2s", "--drain=10ms", "--stop-timeout=1s", *REPORTER, setup=setup)
        self.expect("ready")
        self.server.kill9()
        self.expect("TERM", after=signal.SIGTERM)
        self.assertEqual(self.command.wait(), 128 + signal.SIGKILL)

    def test_end_of_the_program(self) -> None:
        """The instance leaves with the program, which ignores SIGHUP under nohup."""
        script = "kill -HUP $$; read status; exit $status"
        self.tkv(*REGISTER, "--", "sh", "-c", script, setup="signal.signal(signal.SIGHUP, signal.SIG_IGN)")
        self.until_instances(1)
        self.end_program(3)
        self.expect_end(3)
        self.assertEqual(self.kv.services(), [])

    def test_without_a_program(self) -> None:
        """The instance follows its check, and stays when the window is resized."""
        self.tkv(*REGISTER, "--check=test ! -e sick", "--check-interval=20ms", "--check-timeout=1m")
        self.until_instances(1)
        self.command.send_signal(signal.SIGWINCH)
        (self.directory / "sick").touch()
        self.until_instances(0)
        (self.directory / "sick").unlink()
        self.until_instances(1)
        self.command.send_signal(signal.SIGINT)
        self.expect_end(0)
        self.assertEqual(self.kv.services(), [])


class RunTests(Case):
    def setUp(self) -> None:
        super().setUp()
        self.kv.put("s/a", "1")

    def change(self, value: str) -> None:
        self.kv.put("s/a", value)
        self.expect("TERM")

    def test_once(self) -> None:
        """The program takes the place of tkv, with the variables and without Python's ignored signals."""
        self.kv.put("s/b", "ü\n'")
        script = 'printf %s "$A$B"; kill -PIPE $$'
        self.assertEqual(self.once("run", "--env=s/", "--", "sh", "-c", script, status=-signal.SIGPIPE), "1ü\n'")

    def test_signal_on_change(self) -> None:
        """A change sends the chosen signal."""
        self.tkv("run", "--env=s/", "--on-change=hup", *REPORTER)
        self.expect("1")
        self.kv.put("s/a", "2")
        self.expect("HUP")
        self.end_program(5)
        self.expect_end(5)

    def test_signals_while_restarting(self) -> None:
        """A signal during a restart goes to the old program, and after SIGTERM there is no new one."""
        self.tkv(*RESTART, *REPORTER)
        self.expect("1")
        self.change("2")
        self.expect("HUP", after=signal.SIGHUP)
        self.end_program(0)
        self.expect("2")
        self.change("3")
        self.expect("TERM", after=signal.SIGTERM)
        self.end_program(4)
        self.expect_end(4)

    def test_signal_while_starting(self) -> None:
        """SIGTERM ends tkv while it waits for the keys, and the program does not start."""
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"--endpoints=http://127.0.0.1:{silent.getsockname()[1]}"
            self.command = self.python("-m", "twistedkv.cli", address, "--command-timeout=1m", *RESTART, *REPORTER)
            with silent.accept()[0]:
                self.command.terminate()
                self.expect_end(-signal.SIGTERM)

    def test_ctrl_c(self) -> None:
        """Ctrl-C reaches the program once, and one that goes on is still restarted after a change."""
        keyboard, terminal = os.openpty()
        self.addCleanup(os.close, keyboard)
        self.addCleanup(os.close, terminal)
        self.tkv(*RESTART, "--stop-timeout=1s", *REPORTER, setup=f"os.open({os.ttyname(terminal)!r}, os.O_RDWR)")
        self.expect("1")
        self.command.send_signal(signal.SIGSTOP)  # so that two signals cannot merge
        os.write(keyboard, b"\x03")
        self.expect("INT")
        self.command.send_signal(signal.SIGCONT)
        self.change("2")


class WatchTests(Case):
    def test_program(self) -> None:
        """The program runs after a change, gets SIGTERM when tkv does, and is waited for."""
        self.tkv("watch", "a", f"--rev={self.kv.put('a', 'b')}", *REPORTER)
        for line in ("PUT", "a", "b", "ready"):
            self.expect(line)
        self.expect("TERM", after=signal.SIGTERM)
        self.end_program(0)
        self.expect_end(-signal.SIGTERM)


class RenderTests(Case):
    def setUp(self) -> None:
        super().setUp()
        self.template, self.out = self.directory / "template", self.directory / "out"
        self.template.write_text("{{ key('a') }} {{ keys('many/') | length }}\n")
        self.kv.put("a", "new")

    def render(self, *arguments: str, status: int = 0) -> str:
        return self.once("render", "template", "out", *arguments, status=status)

    def test_only_if_different(self) -> None:
        """The file is replaced, not overwritten, keeps its mode and its link, and is only reloaded if it differs."""
        (real := self.directory / "real").write_text("old")
        real.chmod(0o640)
        self.out.symlink_to("real")
        with real.open() as reader:
            self.assertEqual([self.render("--", "cat", "out") for _ in range(2)], ["new 0\n", ""])
            self.assertEqual((reader.read(), self.out.is_symlink(), real.stat().st_mode & 0o777), ("old", True, 0o640))
        self.assertEqual(self.once("render", "template", "-"), "new 0\n")

    def test_failures(self) -> None:
        """A check or reload that fails or hangs leaves the old file, or none if there was none."""
        self.render("--check=false", status=1)
        self.assertEqual(self.files(), {})
        self.out.write_text("old\n")
        self.assertEqual(self.render("--check=cat out {}; false", "--", "echo", status=1), "old\nnew 0\n")
        self.assertEqual(self.render("--check=cat out; false", "--", "echo", status=1), "new 0\n")
        self.render("--check=sleep 3600", "--timeout=50ms", status=1)
        self.assertEqual(self.files(), {"out": "old\n"})
        self.render("--", "false", status=1)
        self.assertEqual(self.out.read_text(), "old\n")

    def test_missing_reload(self) -> None:
        """The next start makes up for a reload that a kill has prevented, also of a first file."""
        for value in ("first", "second"):
            self.kv.put("a", value)
            self.render("--", "sh", "-c", "kill -9 $PPID", status=-signal.SIGKILL)
            self.assertEqual(self.render("--", "cat", "out"), f"{value} 0\n")
            self.assertEqual(self.files(), {"out": f"{value} 0\n"})

    def test_full_disk(self) -> None:
        """A write that fails halfway leaves only the old file."""
        self.out.write_text("old")
        setup = (
            "import resource, sys; sys.dont_write_bytecode = True; resource.setrlimit(resource.RLIMIT_FSIZE, (3, 3))"
        )
        output, errors = self.tkv("render", "template", "out", "--", "echo", setup=setup).communicate()
        self.assertEqual((output, errors.count("\n"), self.files()), ("", 1, {"out": "old"}), errors)

    def test_no_hard_links(self) -> None:
        """The old file also comes back where it cannot have a second name."""
        self.out.write_text("old")
        self.tkv("render", "template", "out", "--check=cat out; false", setup="os.link = lambda *_: os.mkdir('.')")
        self.expect("new 0")
        self.expect_end(1)
        self.assertEqual(self.files(), {"out": "old"})

    def test_watch(self) -> None:
        """A thousand changes cause one reload; a missing key and a failed reload are reported and tried again."""
        self.tkv("render", "template", "out", "--watch", "--settle=1s", "--", "sh", "-c", "test ! -e sick && cat out")
        self.expect("new 0")
        for start in range(0, 1000, 100):
            self.kv.txn(then=[Key(f"many/{start + number}").put("") for number in range(100)])
        self.expect("new 1000")
        (self.directory / "sick").touch()
        for change, word in ((lambda: self.kv.delete("a"), "template:1"), (lambda: self.kv.put("a", "b"), "reload")):
            change()
            next(line for line in self.command.stderr if word in line)
            self.assertEqual(self.out.read_text(), "new 1000\n")
        (self.directory / "sick").unlink()
        self.expect("b 1000")
        self.template.write_text("edited\n")
        self.expect("edited")
        next(line for line in self.command.stderr if "wrote" in line)
        next(line for line in self.command.stderr if "wrote" in line)
        self.command.terminate()
        self.expect_end(0)
        self.assertEqual(self.files(), {"out": "edited\n"})

    def test_hangup(self) -> None:
        """SIGHUP writes the file without waiting for ``--settle``, and does not end the command."""
        self.tkv("render", "template", "out", "--watch", "--settle=1h", "--", "cat", "out")
        self.expect("new 0")
        self.kv.put("a", "newer")
        self.expect("newer 0", after=signal.SIGHUP)
        self.command.terminate()
        self.expect_end(0)


class LateSignalTests(Case):
    def test_run(self) -> None:
        """A signal that arrives when the keys have been read ends ``run``, which does not start its program."""
        for owner, name in ("reactor", "stop"), ("os", "execve"):
            setup = (
                f"from twisted.internet import reactor; real = {owner}.{name}; "
                f"{owner}.{name} = lambda *given: (signal.raise_signal(signal.SIGTERM), real(*given))"
            )
            self.tkv("run", "--env=s/", "--", "echo", "started", setup=setup)
            self.expect_end(-signal.SIGTERM)
