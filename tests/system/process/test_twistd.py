"""``twistd twistedkv`` as a shell sees it: output on standard error and exit statuses, as a daemon or not."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.clients.programs import TWISTD, run
from tests.support.clients.supervised import is_running
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports
from twistedkv.app.data.directory import DataDirectory


class _Case(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.data = self.directory / "data"
        self.ports = free_ports(2)

    def urls(self) -> tuple[str, str]:
        """Options for listening on free ports."""
        client, peer = self.ports
        return f"--listen-client-urls=https://127.0.0.1:{client}", f"--listen-peer-urls=https://127.0.0.1:{peer}"

    def twistd(self, *options: str, cwd: str = "", **environment: str) -> subprocess.CompletedProcess[str]:
        """Run twistd to its end."""
        ended = run(TWISTD, options, {**self.environment(), **environment}, Path(cwd or self.directory))
        return subprocess.CompletedProcess(options, ended.status, ended.stdout.decode(), ended.stderr.decode())

    def environment(self) -> dict[str, str]:
        """The environment of this process without options for a member."""
        clean = {name: text for name, text in os.environ.items() if not name.startswith(("TWISTEDKV_", "ETCD_"))}
        return {**clean, "PYTHONPATH": os.pathsep.join((str(ROOT), str(ROOT / "tap")))}

    def assert_refused(self, result: subprocess.CompletedProcess[str], pattern: str) -> None:
        self.assertEqual(result.returncode, 2, result.stdout + result.stderr)
        self.assertRegex(result.stderr, rf"\Atwistedkv: [^\n]*{pattern}[^\n]*\n\Z")
        self.assertFalse((self.directory / "twistd.pid").exists())

    def refuse_both(self, options: list[str], pattern: str) -> None:
        """Check the message and the status, in the foreground and as a daemon."""
        self.assert_refused(self.twistd("-n", "twistedkv", *options), pattern)
        self.assert_refused(self.twistd("twistedkv", *options), pattern)


class RefusedStartTests(_Case):
    def test_unknown_option(self) -> None:
        """For an unknown option, there is one line on standard error, and the status is 2."""
        self.refuse_both(["--nonsense"], "unknown option --nonsense")

    def test_mistake_in_the_environment(self) -> None:
        """For an invalid value in the environment, the message names the variable."""
        result = self.twistd("-n", "twistedkv", TWISTEDKV_LISTEN_CLIENT_URLS="ftp://127.0.0.1:1")
        self.assert_refused(result, "TWISTEDKV_LISTEN_CLIENT_URLS is 'ftp://127.0.0.1:1'")

    def test_unknown_storage(self) -> None:
        """For an unknown type of storage, the message lists the available ones, without a traceback."""
        result = self.twistd("-n", "twistedkv", f"--data-dir={self.data}", "--storage=bolt://x")
        self.assert_refused(result, "unknown storage bolt:.*sqlite:///")
        self.assertNotIn("Traceback", result.stdout)

    def test_directory_that_cannot_be_made(self) -> None:
        """If the data directory cannot be created, the message has the reason."""
        self.refuse_both(["--data-dir=/dev/null/data"], "/dev/null/data: Not a directory")

    def test_directory_in_use(self) -> None:
        """If another member uses the data directory, the start is refused."""
        holder = DataDirectory(self.data)
        holder.claim()
        self.addCleanup(holder.release)
        self.refuse_both([f"--data-dir={self.data}"], "another member is using it")

    def test_certificate_that_is_missing(self) -> None:
        """If a certificate file does not exist, the message names it."""
        options = [f"--data-dir={self.data}", "--cert-file=none.crt", "--key-file=none.key", *self.urls()]
        self.refuse_both(options, "none")

    def test_port_taken(self) -> None:
        """If a port is in use, the message names it."""
        port = self.ports[0]
        with socket.create_server(("127.0.0.1", port)):
            self.refuse_both([f"--data-dir={self.data}", *self.urls()], f"127.0.0.1:{port}.*in use")


class DaemonTests(_Case):
    def end(self, pid: int) -> None:
        """Stop a process with SIGTERM, and wait until it has ended."""
        os.kill(pid, signal.SIGTERM)
        until("the daemon has ended", lambda: not is_running(pid))

    def start(self, *options: str, cwd: str = "") -> int:
        """Run twistd, which must return with status 0 and without output. Returns the port of the daemon."""
        result = self.twistd(*options, "twistedkv", f"--data-dir={self.data}", *self.urls(), cwd=cwd)
        self.assertEqual((result.returncode, result.stderr), (0, ""))
        return self.ports[0]

    def test_returns_when_clients_can_connect(self) -> None:
        """twistd returns with status 0 when the daemon is ready. SIGTERM stops the daemon and removes the pid file."""
        port = self.start("--pidfile=twistd.pid")  # by the name that twistd would give it
        pid_file = self.directory / "twistd.pid"
        pid = int(pid_file.read_text())
        try:
            socket.create_connection(("127.0.0.1", port), HANG_S).close()
            self.assertRegex(
                (self.directory / "twistd.log").read_text(), "(?s)connect with the certificates in .*--cacert="
            )
        finally:
            self.end(pid)
        self.assertFalse(pid_file.exists())

    def test_where_nobody_may_write(self) -> None:
        """A daemon only writes to its data directory, wherever it is started. Its log contains its process id."""
        self.start(cwd="/sys")  # where not even root may
        started = re.search(r"has started; process id (\d+)", (self.data / "twistd.log").read_text())
        assert started is not None
        self.end(int(started[1]))


class PidFileTests(_Case):
    def test_file_of_an_earlier_life(self) -> None:
        """In a container that was killed, the pid file can contain the id of the new process itself. It must start."""
        script = 'echo $$ > twistd.pid && exec "$0" -c "from twisted.scripts.twistd import run; run()" "$@"'
        for options in ((), ("--pidfile=twistd.pid",)):
            command = ("sh", "-c", script, sys.executable, "-n", *options, "twistedkv", "--data-dir=/dev/null/data")
            result = subprocess.run(
                command,
                cwd=self.directory,
                env=self.environment(),
                capture_output=True,
                text=True,
                timeout=HANG_S,
                check=False,
            )
            self.assertEqual(result.returncode, 2, result.stderr)
            self.assertRegex(result.stderr, r"\Atwistedkv: cannot use the data directory")

    def test_log_that_cannot_be_written(self) -> None:
        """If the log file cannot be written, the message names it, and nothing is started."""
        self.assert_refused(self.twistd("--logfile=/dev/null/log", "twistedkv"), "cannot write the log.*/dev/null/log")


class HelpTests(_Case):
    def test_reader_that_has_seen_enough(self) -> None:
        """``--help | head`` prints no error, even if nothing is read."""
        for option in ("--help", "--version"):
            reader, writer = os.pipe()
            os.close(reader)
            with open(writer, "wb") as closed:
                done = subprocess.run(
                    (sys.executable, "-m", "twistedkv.app.main", option),
                    env={**os.environ, "PYTHONPATH": str(ROOT)},
                    stdout=closed,
                    stderr=subprocess.PIPE,
                    timeout=HANG_S,
                    check=False,
                )
            self.assertEqual((done.returncode, done.stderr), (0, b""))

    def test_help(self) -> None:
        """--help lists the options without starting anything."""
        result = self.twistd("twistedkv", "--help")
        self.assertEqual((result.returncode, result.stderr), (0, ""))
        self.assertTrue(re.search(r"^  --listen-client-urls=URLS$", result.stdout, re.MULTILINE))

    def test_tac(self) -> None:
        """The .tac file reads options from the environment, and reports errors in the same way."""
        tac = str(ROOT / "tap" / "twistedkv.tac")
        self.assert_refused(self.twistd("-noy", tac, TWISTEDKV_NAME="a,b"), "TWISTEDKV_NAME is 'a,b'")
        self.assert_refused(self.twistd("-noy", tac, TWISTEDKV_DATA_DIR="/dev/null/x"), "Not a directory")


class OtherRunnerTests(_Case):
    def test_twist(self) -> None:
        """Twisted's other runner starts a member, too."""
        code = "from twisted.application.twist._twist import Twist; Twist.main()"
        command = [sys.executable, "-c", code, "twistedkv", f"--data-dir={self.data}", *self.urls()]
        with (log := self.directory / "log").open("w") as file:
            process = subprocess.Popen(command, env=self.environment(), stdout=file, stderr=file)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        until("it has started", lambda: "has started" in log.read_text() or process.poll() is not None, HANG_S)
        process.terminate()
        self.assertEqual(process.wait(HANG_S), 0, log.read_text())
        self.assertNotIn("Traceback", log.read_text())

    def test_sighup_rotates_the_log_of_twist(self) -> None:
        """The member goes on in a new file."""
        (log := self.directory / "log").touch()
        command = [sys.executable, "-m", "twisted", f"--log-file={log}", "twistedkv", f"--data-dir={self.data}"]
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))  # as without nohup
        process = subprocess.Popen([*command, *self.urls()], env=self.environment())
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        until("it has started", lambda: "has started" in log.read_text() or process.poll() is not None, HANG_S)
        process.send_signal(signal.SIGHUP)
        until("the log is rotated", log.with_name("log.1").exists, HANG_S)
        process.terminate()
        self.assertEqual(process.wait(HANG_S), 0)
        self.assertTrue(log.exists())

    def test_help_of_the_certificate_script(self) -> None:
        """``certs/make.py --help`` creates nothing."""
        script = shutil.copy(ROOT / "certs" / "make.py", self.directory)
        subprocess.run([sys.executable, script, "--help"], env=self.environment(), capture_output=True, check=True)
        self.assertEqual([each.name for each in self.directory.iterdir()], ["make.py"])
