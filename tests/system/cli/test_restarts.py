"""``run --on-change restart`` with real programs: turns, readiness, and settings that do not work."""

import os
import socket
import sys
from typing import Any, Final

from twisted.internet.testing import MemoryReactor

from tests.support.servers.launchers.processes import HANG_S
from tests.system.client.programs import ProgramCase
from twistedkv.agent.supervisor.readiness import withholding_readiness
from twistedkv.agent.supervisor.restarts import MAX_TRIES

# Prints $A, and fails if that is "bad". Then it sends each line of its input as a notification, and echoes it.
_PROGRAM: Final = """
import os, socket, sys
os.write(1, os.environ["A"].encode() + b"\\n")
if os.environ["A"] == "bad" or os.path.exists(sys.argv[1]):
    sys.exit(3)
while line := os.read(0, 100):
    address = "\\0" + os.environ["NOTIFY_SOCKET"][1:]
    socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(line.replace(b" ", b"\\n"), address)
    os.write(1, line)
"""
# Makes tkv print each change that it has read.
_REPORT_CHANGES: Final = """
from twistedkv.agent.environment import ProgramEnvironment
async def reporting(*arguments, other_than=ProgramEnvironment.other_than, **options):
    variables = await other_than(*arguments, **options)
    restarts.say("A=" + variables["A"])
    return variables
ProgramEnvironment.other_than = reporting
"""
_LOCK: Final = "service-restarts/s"


class RestartTests(ProgramCase):
    longest_s = 120.0

    def setUp(self) -> None:
        super().setUp()
        self.kv.put("s/a", "1")
        self.broken = self.directory / "broken"  # if it exists, the program fails with any settings
        self.supervisor = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(self.supervisor.close)
        self.supervisor.bind("")
        self.supervisor.settimeout(HANG_S)

    def tkv(self, *arguments: str, patch: str = "") -> Any:
        address = "@" + os.fsdecode(self.supervisor.getsockname()[1:])
        code = (
            f"import os; os.environ['NOTIFY_SOCKET'] = {address!r}\n"
            "from twistedkv.agent.supervisor import restarts; restarts.LOCK_TTL_S = 600\n"  # this machine may pause
            f"{patch}\n"
            "from twistedkv.cli.main import run; run()"
        )
        words = [f"--endpoints={self.server.endpoint}", f"--command-timeout={HANG_S}s"]
        command = self.python("-c", code, *words, *arguments)
        self.addCleanup(command.stdin.close)  # which ends the program
        return command

    def instance(self, *options: str, reports: bool = False, patch: str = "") -> Any:
        """Start tkv, and wait until its program runs. With ``reports``, that has also said that it is ready."""
        program = (sys.executable, "-Sc", _PROGRAM, str(self.broken))
        words = ("run", "--env=s/", "--settle=10ms", "--on-change=restart")
        command = self.tkv(*words, *options, "--", *program, patch=patch)
        self.expect(command, "1")
        if reports:
            self.notify(command, "READY=1")
            self.assertEqual(self.supervisor.recv(100), b"READY=1")
        return command

    def expect(self, command: Any, *lines: str) -> None:
        self.assertEqual([command.stdout.readline().strip() for _ in lines], list(lines))

    def notify(self, command: Any, words: str) -> None:
        command.stdin.write(f"{words}\n")
        command.stdin.flush()
        self.expect(command, words)

    def until_said(self, command: Any, word: str) -> None:
        self.assertTrue(any(word in line for line in command.stderr))

    def until_queue(self, length: int) -> None:
        with self.kv.watch(prefix=_LOCK) as changes:
            while self.kv.count(_LOCK) != length:
                next(changes)

    def test_turns(self) -> None:
        """The second instance restarts when the first one is ready again, with the latest settings."""
        first = self.instance("--restart-pause=0s", "--env=first/", reports=True)
        second = self.instance("--restart-pause=0s", "--env=second/", reports=True)
        self.kv.put("first/b", "")
        self.expect(first, "1")
        self.kv.put("second/b", "")
        self.until_queue(2)
        self.kv.put("s/a", "2")
        self.expect(first, "2")  # it was not ready, so it keeps its turn for the newer settings
        self.notify(second, "STATUS=still-the-old-program")
        self.notify(first, "READY=1")
        self.assertIn("2\n", second.stdout)  # on a busy machine, it may start once before it has read that change
        self.assertEqual(self.kv.count(_LOCK), 1)
        self.notify(second, "READY=1")
        self.until_queue(0)

    def test_render_and_serve(self) -> None:
        """``render --watch`` is ready when it has written its file, and ``serve`` when it answers."""
        template, output = self.directory / "a.j2", self.directory / "a"
        template.write_text("{{ key('s/a') }}")
        self.tkv("service", "serve", "--http=127.0.0.1:0")
        self.assertEqual(self.supervisor.recv(100), b"READY=1")
        self.tkv("render", str(template), str(output), "--watch")
        self.assertEqual((self.supervisor.recv(100), output.read_text()), (b"READY=1", "1"))

    def test_register(self) -> None:
        """``register`` is ready when its instance is registered, whatever its program says."""
        healthy = self.directory / "healthy"
        program = ("env", "A=1", sys.executable, "-Sc", _PROGRAM, str(self.broken))
        command = self.tkv("service", "register", "web", "127.0.0.1:1", f"--check=test -e {healthy}", "--", *program)
        self.expect(command, "1")
        self.until_said(command, "fails")
        self.notify(command, "READY=1 STATUS=running")
        self.assertEqual(self.supervisor.recv(100), b"STATUS=running")
        healthy.touch()
        self.assertEqual((self.supervisor.recv(100), self.kv.count("services/")), (b"READY=1", 1))

    def test_watchdog(self) -> None:
        """systemd's watchdog for tkv is that of its program."""
        patch = "os.environ |= {'WATCHDOG_PID': str(os.getpid()), 'WATCHDOG_USEC': '5'}"
        program = ("sh", "-c", 'echo "${WATCHDOG_PID-none} $WATCHDOG_USEC"')
        self.expect(self.tkv("service", "register", "web", "127.0.0.1:1", "--", *program, patch=patch), "none 5")

    def test_register_file(self) -> None:
        """With a file, ``register`` is ready when all checks have a result, even if some fail."""
        path = self.directory / "services.yaml"
        path.write_text(
            "services:\n"
            "  - {name: a, address: '127.0.0.1:1'}\n"
            "  - {name: b, address: '127.0.0.1:1', checks: [{command: 'true', timeout: 1m}]}\n"
            "  - {name: c, address: '127.0.0.1:1', checks: [{command: 'false'}]}\n"
        )
        self.tkv("service", "register", f"--file={path}")
        self.assertEqual((self.supervisor.recv(100), self.kv.count("services/")), (b"READY=1", 2))

    def test_withheld_start(self) -> None:
        """A program's first READY=1 can be withheld, while its other notifications reach the supervisor."""
        self.patch(os, "environ", {"NOTIFY_SOCKET": "@" + os.fsdecode(self.supervisor.getsockname()[1:])})
        reactor: Any = MemoryReactor()
        with withholding_readiness(reactor) as variables, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            (reader,) = reactor.getReaders()
            for message in b"READY=1\nWATCHDOG=1", b"RELOADING=1", b"READY=1":
                sender.sendto(message, "\0" + variables["NOTIFY_SOCKET"][1:])
                reader.doRead()
        self.assertEqual([self.supervisor.recv(100) for _ in range(3)], [b"WATCHDOG=1", b"RELOADING=1", b"READY=1"])
        self.assertEqual(reactor.getReaders(), [])

    def test_settings_keep_changing(self) -> None:
        """Newer settings interrupt a program's start only a few times, so that the turn comes to an end."""
        command = self.instance("--restart-pause=0s", reports=True, patch=_REPORT_CHANGES)
        for number in range(MAX_TRIES):
            self.kv.put("s/a", f"try-{number}")
            self.expect(command, f"try-{number}")
        (turn,) = self.kv.get_prefix(_LOCK)
        self.kv.put("s/a", "later")
        self.until_said(command, "A=later")
        self.notify(command, "READY=1")
        self.expect(command, "later")
        self.assertIsNone(self.kv.get(turn.key))

    def test_program_does_not_die(self) -> None:
        """The turn ends if the old program outlives the time at which SIGKILL should have ended it."""
        patch = (
            "from twistedkv.agent.supervisor import Program; Program._signal_stop = lambda *_, **__: None\n"
            "Program._enforce_stop = lambda _: None; restarts.KILL_AFTER_S = 0"
        )
        command = self.instance("--stop-timeout=10ms", patch=patch)
        self.kv.put("s/a", "2")
        self.until_said(command, "restarting")
        self.until_queue(0)
        self.notify(command, "STATUS=still-the-old-program")

    def test_pause(self) -> None:
        """A program that does not report keeps the turn for the pause. SIGTERM ends it, and frees the turn."""
        command = self.instance("--restart-pause=1h")
        self.kv.put("s/a", "2")
        self.expect(command, "2")
        self.notify(command, "STOPPING=1 MAINPID=1 STATUS=running")
        self.assertEqual((self.supervisor.recv(100), self.kv.count(_LOCK)), (b"STATUS=running", 1))
        command.terminate()
        self.assertEqual((command.wait(), command.stdout.read(), self.kv.count(_LOCK)), (143, "", 0))

    def test_waiting(self) -> None:
        """A change that is undone during the wait restarts nothing, and SIGTERM ends the wait with the program."""
        command = self.instance()
        with self.kv.lock(_LOCK, ttl_s=600):
            for value, length in ("2", 2), ("1", 1), ("3", 2):
                self.kv.put("s/a", value)
                self.until_queue(length)
            command.terminate()
            self.assertEqual((command.wait(), command.stdout.read(), self.kv.count(_LOCK)), (143, "", 1))

    def test_bad_setting(self) -> None:
        """A program that fails gets its previous settings until the next change. If those fail too, tkv ends."""
        command = self.instance("--restart-pause=0s", reports=True)
        self.kv.put("s/a", "bad")
        self.expect(command, "bad", "1")
        (turn,) = self.kv.get_prefix(_LOCK)
        self.kv.put("s/a", "mended")
        self.expect(command, "mended")
        self.assertEqual(self.kv.get_prefix(_LOCK), [turn])  # the program has not been ready in between
        self.notify(command, "READY=1")
        self.until_queue(0)
        self.broken.touch()
        self.kv.put("s/a", "2")
        self.expect(command, "2", "mended")
        self.assertEqual((command.wait(), self.kv.count(_LOCK)), (3, 0))

    def test_never_ready(self) -> None:
        """A program that is not ready in time gets its previous settings, and the turn ends in any case."""
        command = self.instance("--restart-pause=0s", "--ready-timeout=100ms", reports=True)
        self.kv.put("s/a", "2")
        self.until_said(command, "--ready-timeout")
        self.assertIn("1\n", command.stdout)  # the program with "2" may have been too slow to print that
        self.until_queue(0)
