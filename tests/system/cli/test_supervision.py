"""The supervision of programs, with real processes, signals and terminals."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from itertools import product
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.support.clients.supervised import Output, install_programs, is_running, kill_all_in
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S
from tests.system.client.programs import ProgramCase
from twistedkv.agent.supervisor import sentinels
from twistedkv.agent.supervisor.processtree import Process, listed_by_ps, running_processes, send

# Runs a command with the default for the signals that a test runner in the background ignores, and with a terminal.
_LAUNCHER = """
import os, signal, sys
for name in "HUP", "INT", "QUIT", "TSTP", "TTIN", "TTOU", "PIPE":
    signal.signal(signal.Signals["SIG" + name], signal.SIG_DFL)
if os.isatty(0):
    os.close(os.open(os.ttyname(0), os.O_RDWR))
os.execvp(sys.argv[1], sys.argv[1:])
"""
# A server with one worker. It notes each signal to stop in a file, and ends after SIGUSR1.
_MASTER = """
echo $$ > pid
for name in TERM INT QUIT; do trap ": > $name" $name; done
trap "exit 0" USR1
./server TERM RTMIN &
while :; do wait; done
"""
# Each command leaves an orphan, and fails. Popen reports success if something else has taken the status.
_FAILING_COMMANDS = """
from twisted.internet import reactor, threads
from twistedkv.agent import supervisor
from twistedkv.cli import session
from twistedkv.scheduling.commands import run_command
def check():
    return {run_command(["sh", "-c", "true & exit 3"], timeout_s=600).returncode for _ in range(30)}
async def work():
    with supervisor.SignalForwarder(reactor):
        print("statuses", await threads.deferToThread(check))
session.run_reactor(work, reactor)
"""
_RELOADING = """
from twisted.internet import reactor
from twistedkv.agent import supervisor
from twistedkv.cli import session
async def work():
    with supervisor.SignalForwarder(reactor) as signals:
        print("ready", flush=True)
        await signals.until_stop(None, on_hangup=lambda: print("reloaded", flush=True))
session.run_reactor(work, reactor)
"""


class Case(SynchronousTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        install_programs(self.home)
        (self.home / "master").write_text(_MASTER)
        self.orders = self.enterContext((self.home / "orders").open("r+b", buffering=0))
        self.environment = {**os.environ, "PS1": "prompt> ", "TERM": "dumb", "HISTFILE": ""}

    def launch(self, line: str, has_terminal: bool = False) -> None:
        """Start a shell's command in a new session."""
        self.keyboard, theirs = os.openpty() if has_terminal else os.pipe()
        self.addCleanup(os.close, self.keyboard)
        self.process = subprocess.Popen(
            [sys.executable, "-Sc", _LAUNCHER, "sh", "-c", f"exec {line}"],
            stdin=theirs if has_terminal else subprocess.DEVNULL,
            stdout=theirs,
            stderr=theirs,
            cwd=self.home,
            env=self.environment,
            start_new_session=True,
        )
        os.close(theirs)
        self.addCleanup(self.process.wait)
        self.addCleanup(kill_all_in, self.home)
        self.output = Output(self.keyboard)

    def prepare_supervisor(self, code: str) -> None:
        """Let ``supervise`` run a line of Python before it starts its program."""
        script = self.home / "supervise.py"
        script.write_text(script.read_text().replace("main.run()", f"{code}\nmain.run()"))

    def server_pid(self) -> int:
        return int(self.output.expect(r"server (\d+)\.")[1])

    def order(self, text: object) -> None:
        self.orders.write(f"{text}\n".encode())

    def expect_signal(self, name: str, is_sent: bool = True) -> None:
        """The next signal that the server gets is this one."""
        if is_sent:
            self.process.send_signal(signal.Signals[f"SIG{name}"])
        self.assertEqual(self.output.expect(r"got SIG(\w+)\.")[1], name)

    def expect_master_is_asked(self, name: str = "TERM") -> int:
        """Send a signal to tkv, whose program is ``master``, and return the worker's ID when ``master`` has it."""
        worker = self.server_pid()
        self.master = int((self.home / "pid").read_text())
        self.process.send_signal(signal.Signals[f"SIG{name}"])
        until("the master has the signal", (self.home / name).exists, HANG_S)
        (self.home / name).unlink()
        return worker

    def expect_end(self, status: int) -> None:
        self.assertEqual(self.process.wait(HANG_S), status)


class StopTests(Case):
    def test_behind_a_script(self) -> None:
        """A script's command gets SIGTERM, and is waited for after the script has died."""
        for has_terminal in (False, True):
            self.launch("./supervise 600 sh -c './server TERM; :'", has_terminal)
            self.server_pid()
            self.expect_signal("TERM")
            self.expect_signal("TERM")
            self.order(0)
            self.expect_end(128 + signal.SIGTERM)

    def test_workers(self) -> None:
        """Workers are left to their server, also behind a script, and get SIGTERM when it has ended."""
        for has_terminal, script in product((False, True), ("sh master", "sh -c 'sh master; :'")):
            self.launch(f"./supervise 600 {script}", has_terminal)
            worker = self.expect_master_is_asked()
            os.kill(worker, signal.SIGRTMIN)  # it would be reported after a SIGTERM
            self.expect_signal("RTMIN", is_sent=False)
            os.kill(self.master, signal.SIGUSR1)
            self.expect_signal("TERM", is_sent=False)
            self.order(0)
            self.expect_end(0 if script == "sh master" else 128 + signal.SIGTERM)

    def test_time_limit(self) -> None:
        """What outlasts the time limit is killed, also in another session."""
        self.launch("./supervise 0.2 sh -c 'trap : TERM; setsid ./server TERM & while :; do wait; done'")
        server = self.server_pid()
        self.process.terminate()
        self.expect_end(128 + signal.SIGKILL)
        self.assertFalse(is_running(server))

    def test_daemon(self) -> None:
        """A daemon that has lost its parent and left the session is stopped with the program."""
        self.launch("./supervise 600 sh -c '(setsid ./server TERM &); exec sleep 600'")
        self.server_pid()
        self.expect_signal("TERM")
        self.order(0)
        self.expect_end(128 + signal.SIGTERM)

    def test_left_running(self) -> None:
        """What a program leaves running is stopped, and the status is the program's."""
        self.launch("./supervise 600 sh -c 'trap \"exit 3\" USR1; ./server TERM & wait'")
        self.server_pid()
        self.process.send_signal(signal.SIGUSR1)
        self.expect_signal("TERM", is_sent=False)
        self.order(0)
        self.expect_end(3)

    def test_ignored_interrupt(self) -> None:
        """A script's background command ignores SIGINT, so it gets SIGTERM. A caller learns of the SIGINT."""
        self.launch("./supervise 600 sh -c './server TERM & wait'")
        self.server_pid()
        self.process.send_signal(signal.SIGINT)
        self.expect_signal("TERM", is_sent=False)
        self.order(0)
        self.expect_end(-signal.SIGINT)

    def test_suspended_program(self) -> None:
        """A suspended program is continued, so that it can handle SIGTERM."""
        self.launch("./supervise 600 ./server TERM")
        os.kill(self.server_pid(), signal.SIGSTOP)
        self.expect_signal("TERM")

    def test_killed(self) -> None:
        """The program survives SIGKILL for tkv, but not for tkv's process group."""
        self.launch("./supervise 600 ./server")
        self.server_pid()
        self.process.kill()
        self.process.wait()
        self.order("alive")
        self.output.expect("alive")
        self.order(0)
        self.output.until_closed()
        self.launch("./supervise 600 sh -c './server CONT; :'")
        self.server_pid()
        self.expect_signal("CONT")  # tkv has finished the start
        os.killpg(self.process.pid, signal.SIGKILL)
        self.output.until_closed()

    def test_unkillable(self) -> None:
        """A process that SIGKILL does not end, such as another user's, is named and left behind."""
        no_kill = "supervisor.processtree.Process.send = lambda *_: None"
        self.prepare_supervisor(f"supervisor.program._GIVE_UP_AFTER_S = 0; {no_kill}")
        self.launch("./supervise 0 sh -c 'setsid ./server & while [ ! -e go ]; do sleep 0.05; done; exit 3'")
        server = self.server_pid()
        (self.home / "go").touch()
        self.expect_end(3)
        self.output.expect(f"without.*{server}")

    def test_not_executable(self) -> None:
        """The error does not claim that the file is missing."""
        (self.home / "server").chmod(0o644)
        self.launch("./supervise 600 ./server")
        self.assertIn("chmod", self.output.until_closed())

    def test_inherited_descriptors(self) -> None:
        """The program gets the descriptors that tkv has inherited, and none that tkv has opened."""
        self.launch("./supervise 600 sh -c 'ls /proc/$$/fd; :' 7< orders")
        self.assertEqual(self.output.until_closed().split(), ["0", "1", "2", "7"])

    def test_script_without_interpreter(self) -> None:
        """A program that cannot be started has a shell's status."""
        (self.home / "server").write_text("echo a")
        self.launch("./supervise 600 ./server")
        self.assertRegex(self.output.until_closed(), r"\AError: .*server.*\nHint: .*\n\Z")
        self.expect_end(126)

    def test_ps(self) -> None:
        """Without /proc, ps shows the same parents and groups."""
        if not os.path.exists("/bin/ps"):
            raise SkipTest("only systems without /proc need ps")
        (ours,) = (each for each in listed_by_ps() if each.pid == os.getpid())
        self.assertEqual((ours.parent, ours.group), (os.getppid(), os.getpgrp()))


class SignalTests(Case):
    def test_every_signal(self) -> None:
        """Signals for tkv alone go through, with and without a terminal."""
        names = "HUP INT QUIT USR1 USR2 ALRM TTIN TTOU TSTP CONT WINCH URG PWR RTMIN RTMAX"
        for has_terminal in (False, True):
            self.launch(f"./supervise 600 ./server {names}", has_terminal)
            self.server_pid()
            for name in names.split():
                self.expect_signal(name)
            self.order(4)
            self.expect_end(4)

    def test_whole_group(self) -> None:
        """Signals for tkv's process group arrive once, also if tkv handles several together."""
        for has_terminal in (False, True):
            self.launch("./supervise 600 ./server HUP INT RTMIN", has_terminal)
            self.server_pid()
            self.expect_signal("RTMIN")
            self.process.send_signal(signal.SIGSTOP)
            os.killpg(self.process.pid, signal.SIGHUP)
            os.killpg(self.process.pid, signal.SIGINT)
            if has_terminal:  # a second one could merge with these
                self.output.expect(r"got .*\n.*got ")
            self.process.send_signal(signal.SIGCONT)
            if not has_terminal:
                self.output.expect(r"got .*\n.*got ")
            self.expect_signal("RTMIN")
            self.order(0)
            self.expect_end(0)

    def test_ignored(self) -> None:
        """Signals that tkv ignores are not passed on, and the program ignores them, too."""
        self.launch(
            "sh -c \"trap '' USR1 INT; exec ./supervise 600 sh -c 'kill -INT \\$\\$; exec ./server USR1 USR2'\""
        )
        self.server_pid()
        self.process.send_signal(signal.SIGUSR1)
        self.expect_signal("USR2")

    def test_orphans(self) -> None:
        """An orphan is reaped while the program runs."""
        orphan = "(sleep 600 & echo $! > pid); read pid < pid; kill $pid"
        self.launch(f"./supervise 600 sh -c '{orphan}; while kill -0 $pid; do sleep 0.05; done; exit 5'")
        self.expect_end(5)

    def test_status_of_checks(self) -> None:
        """Reaping does not take the status of a command that a thread waits for."""
        (self.home / "code.txt").write_text(_FAILING_COMMANDS)
        self.launch(f"{sys.executable} code.txt")
        self.assertEqual(self.output.until_closed(), "statuses {3}\n")

    def test_reload(self) -> None:
        """A command that can reload does so after SIGHUP, and goes on until it is stopped."""
        (self.home / "code.txt").write_text(_RELOADING)
        self.launch(f"{sys.executable} code.txt")
        self.output.expect("ready")
        for _ in range(2):
            self.process.send_signal(signal.SIGHUP)
            self.output.expect("reloaded")
        self.process.terminate()
        self.expect_end(0)


class SentinelProcessTests(Case):
    def start(self) -> list[Process]:
        """Start a program, and return the two shells beside it."""
        self.launch("./supervise 600 ./server CONT")
        server = self.server_pid()
        self.expect_signal("CONT")  # tkv has finished the start
        return [each for each in running_processes() if each.parent == self.process.pid and each.pid != server]

    def test_killed_shells(self) -> None:
        """Shells that somebody has killed are reaped. As zombies, they would hide all orphans that end later."""
        shells = self.start()
        self.assertEqual(len(shells), 2)
        send(shells, signal.SIGKILL)
        until("they are reaped", lambda: not any(Path(f"/proc/{each.pid}").exists() for each in shells), HANG_S)

    def test_signal_for_every_process(self) -> None:
        """The guard outlasts a signal from ``systemctl kill``."""
        shells = self.start()
        (guard,) = (each for each in shells if each.group != self.process.pid)
        until(
            "it is ready",
            lambda: guard in (each for each in running_processes() if each.ignores(signal.SIGHUP)),
            HANG_S,
        )
        send(shells, signal.SIGHUP)
        os.killpg(self.process.pid, signal.SIGKILL)
        self.output.until_closed()

    def test_sentinels_work_with_other_shells(self) -> None:
        """The sentinels work where /bin/sh is BusyBox, which goes by its name, or bash, which obeys variables."""
        self.patch(sentinels, "_SHELL", shutil.which("bash"))
        self.patch(os, "environ", {**os.environ, "TMOUT": "1", "SHELLOPTS": "noexec"})
        before = set(running_processes())
        pair = sentinels.SentinelProcesses(has_group=True, abandoned_s=None)
        self.addCleanup(pair.close)
        until("the witness answers", lambda: pair.group_signals() == set(), HANG_S)
        shells = [each for each in set(running_processes()) - before if each.parent == os.getpid()]
        lines = [Path(f"/proc/{each.pid}/cmdline") for each in shells]
        until("both are called sh", lambda: [each.read_bytes()[:3] for each in lines] == [b"sh\0"] * 2, HANG_S)


class TerminalTests(Case):
    def setUp(self) -> None:
        super().setUp()
        self.launch("bash --norc --noediting -ib", has_terminal=True)
        self.output.expect("prompt> ")

    def type(self, keys: str, then: str) -> None:
        os.write(self.keyboard, keys.encode())
        self.output.expect(then)

    def test_job_control(self) -> None:
        """The program reads from the terminal, and is suspended and continued with tkv."""
        self.type("./supervise 600 sh -c 'read a; echo $a$a $$.; read a; echo $a$a; exit 3' &\n", then="Stopped")
        self.type("fg\n", then="supervise")
        os.write(self.keyboard, b"x\n")
        status = Path("/proc", self.output.expect(r"xx (\d+)\.")[1], "status")
        self.type("\x1a", then="Stopped")
        # The shell waits only for tkv. Until the program has stopped, too, it could read the next line.
        until("the program is stopped", lambda: "State:\tT" in status.read_text(), HANG_S)
        self.type("fg; echo status $?\n", then="supervise")
        self.type("y\n", then="yy")
        self.output.expect("status 3")

    def test_pipeline(self) -> None:
        """A pager reads from the terminal while the program runs."""
        self.type("./supervise 600 ./server | (read a; echo $a; read a < /dev/tty; echo $a$a; cat)\n", r"server \d+\.")
        self.type("x\n", then="xx")

    def test_ctrl_c_ends_a_script(self) -> None:
        """Ctrl-C also ends the script that has called tkv."""
        self.type("bash -c './supervise 600 ./server; exit 9'\n", then=r"server \d+\.")
        self.type("\x03", then="prompt> ")
        self.type("echo status $?\n", then="status 130")

    def test_terminal_is_taken_back(self) -> None:
        """A script can read from the terminal after a program that took it was killed."""
        (self.home / "script").write_text("./supervise 600 bash --norc -ic 'kill -9 $$'; echo ended; read a; echo $a$a")
        self.type("sh script\n", then="ended")
        self.type("x\n", then="xx")


class CommandTests(Case, ProgramCase):
    longest_s = 120.0

    def setUp(self) -> None:
        super().setUp()
        self.tkv = f"{sys.executable} -m twistedkv.cli --endpoints={self.server.endpoint}"
        self.register = f"{self.tkv} service register web 10.0.0.5:80"

    def test_nested(self) -> None:
        """An inner tkv drains before its server is stopped, and SIGQUIT stays the signal that stops it."""
        for has_terminal in (False, True):
            self.launch(f"./supervise 600 {self.register} --drain=1h -- ./server TERM QUIT USR1", has_terminal)
            self.server_pid()
            self.process.send_signal(signal.SIGQUIT)
            self.expect_signal("USR1")
            self.process.terminate()  # ends the drain
            self.expect_signal("QUIT", is_sent=False)
            self.order(6)
            self.expect_end(6)

    def commands(self) -> list[str]:
        """The commands that supervise a program."""
        watch = f"{self.tkv} watch a --rev={self.kv.put('a', 'b')}"
        run = f"{self.tkv} run --env=s/ --on-change=restart --stop-timeout=1h"
        return [f"{self.register} --drain=0s --stop-timeout=1h", run, f"{self.tkv} lock job", watch]

    def test_main_process(self) -> None:
        """Only the main process gets a signal, unchanged. Its worker is stopped after it, even if it has succeeded."""
        register, run, lock, watch = self.commands()
        for command, name in (register, "INT"), (run, "TERM"), (lock, "QUIT"), (watch, "TERM"):
            self.launch(f"{command} -- sh master")
            os.kill(self.expect_master_is_asked(name), signal.SIGRTMIN)
            self.expect_signal("RTMIN", is_sent=False)
            os.kill(self.master, signal.SIGUSR1)
            self.expect_signal("TERM", is_sent=False)
            self.order(0)
            self.process.wait(HANG_S)

    def test_signal_group(self) -> None:
        """With ``--signal-group``, a worker gets SIGTERM while its server is running."""
        for number, command in enumerate(self.commands()):
            self.launch(f"{command} --signal-group -- sh master", has_terminal=bool(number % 2))
            self.expect_master_is_asked()
            self.expect_signal("TERM", is_sent=False)
            os.kill(self.master, signal.SIGUSR1)
            self.order(0)
            self.process.wait(HANG_S)

    def test_no_silent_end(self) -> None:
        """Without a program, a signal that does not mean "stop" is a failure with a message."""
        self.launch(f"{self.tkv} service serve --http=127.0.0.1:0")
        self.output.expect("serving")
        self.process.send_signal(signal.SIGWINCH)
        self.process.send_signal(signal.SIGUSR1)
        self.output.expect("SIGUSR1")
        self.expect_end(128 + signal.SIGUSR1)

    def test_lock_waits(self) -> None:
        """A lock is held until the program's background commands have ended, but not its daemons."""
        self.launch(f"{self.tkv} lock job -- sh -c 'setsid sh -c \"nohup sleep 600 &\"; ./server USR1 & exit 3'")
        self.output.expect(r"(?s)(?=.*server \d+\.)(?=.*waiting)")
        self.expect_signal("USR1")
        self.assertEqual(self.kv.count("job/"), 1)
        self.order(0)
        self.expect_end(3)
        self.assertEqual(self.kv.count("job/"), 0)

    def test_lock_stopped(self) -> None:
        """After SIGTERM, a lock is held until the command behind a script has ended."""
        self.launch(f"{self.tkv} lock job -- sh -c './server TERM; :'")
        self.server_pid()
        for _ in range(2):
            self.expect_signal("TERM")
            self.assertEqual(self.kv.count("job/"), 1)
        self.order(0)
        self.expect_end(-signal.SIGTERM)
        self.assertEqual(self.kv.count("job/"), 0)

    def test_lock_killed(self) -> None:
        """If tkv is killed, its program does not go on without the lock."""
        for has_terminal in (False, True):
            program = "nohup sh -c './server TERM CONT; :' > output"  # the terminal hangs up when tkv ends
            (self.home / "output").unlink(missing_ok=True)
            os.mkfifo(self.home / "output")
            reader = os.open(self.home / "output", os.O_RDONLY | os.O_NONBLOCK)
            self.addCleanup(os.close, reader)
            self.launch(f"{self.tkv} lock job-{has_terminal} --ttl=6 -- {program}", has_terminal)
            self.output = Output(reader)
            self.server_pid()
            self.expect_signal("CONT")  # tkv has finished the start
            self.process.kill()
            self.output.until_closed()

    def test_first_process(self) -> None:
        """As process 1, ``run`` stays and reaps, although it has nothing to follow."""
        unshare = "unshare --pid --fork --kill-child --mount-proc"
        if subprocess.run(f"{unshare} true", shell=True, capture_output=True, check=False).returncode:
            raise SkipTest("this needs a PID namespace")
        orphan = "(sleep 600 & echo $! > pid); read pid < pid; kill $pid; while kill -0 $pid; do sleep 0.05; done"
        self.launch(f"{unshare} {self.tkv} run --env=s/ -- sh -c '{orphan}; echo parent $PPID.; exit 5'")
        self.output.expect(r"parent 1\.")
        self.expect_end(5)
