"""Runs the shell commands of a page of the documentation as its reader would.

A block of commands is indented, or a fence marked ``sh`` or ``console``, or one without a mark that begins with one of
our commands. A fence may be indented under a step of a list. All blocks of a page run in their order in one directory
that looks like a new checkout, with the variables that earlier blocks have exported. A block that starts servers is
left running as soon as they serve. What the text before a block asks the reader to do is done, too:

- *with Ctrl-C*, or *Ctrl-C stops*, stops the servers from above.
- *until you press Ctrl-C*, before a ``console`` fence, leaves its command running once it has printed the output.
- *as `NAME`*, before a fence in another language, saves it in a file.
- `` `name=b address=10.0.0.2` `` means that the block also runs with this line in place of its first one.

In a ``console`` fence, the lines after a command, which begins with ``$``, are its output. There, ``…`` stands
for any part of a line, and spaces at the end of a line can be left out.

A comment ``<!-- not run: REASON -->`` before a block excludes it.
"""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent
from typing import Final

from tests import ROOT
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.localcluster import six_ports
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports

_BLOCK: Final = re.compile(
    r"^```(?P<language>\w*)\n(?P<fenced>.*?)^```$|(?<=\n\n)(?P<indented>(?: {4}[^\n]*\n|\n(?= {4}))+)",
    re.DOTALL | re.MULTILINE,
)
_PROMPTED: Final = re.compile(r"^\$ ((?:.*\\\n)*.*\n)", re.MULTILINE)  # A backslash continues a command.
_EXCLUDED: Final = re.compile(r"<!-- not run: (.+?) -->\s*\Z", re.DOTALL)
_FILE_NAME: Final = re.compile(r"\bas\s+`([\w.-]+)`")
_OTHER_MEMBER: Final = re.compile(r"`(name=\w+ address=[\d.]+)`")
_STOP: Final = re.compile(r"with\s+Ctrl-C|Ctrl-C\s+stops")
_KEEPS_RUNNING: Final = re.compile(r"until\s+you\s+press\s+Ctrl-C")
_COMMAND: Final = re.compile(r"(\S*/)?(tkv|twistedkv\w*|twistd|pip|make) ")
_SERVES: Final = re.compile(
    r"ready to serve client requests|ready to receive web requests|serving (DNS|HTTP) on|^(Press )?Ctrl-C", re.MULTILINE
)
# The parts of the checkout that the manual's commands use.
_CHECKOUT: Final = ("Makefile", "constraints", "contrib", "docs", "examples", "pyproject.toml", "tap")
_STATE: Final = ".exported"


@dataclass(frozen=True, slots=True)
class Block:
    """A block of commands, or a file to save."""

    before: str  # the text between the previous block and this one
    language: str
    code: str

    @property
    def is_commands(self) -> bool:
        return self.language in ("sh", "console")

    @property
    def excluded(self) -> str:
        """The reason why it cannot run, or an empty string."""
        found = _EXCLUDED.search(self.before)
        return found[1] if found else ""

    @property
    def script(self) -> str:
        """The commands without their output."""
        if self.language == "sh":
            return self.code
        return "".join(_PROMPTED.findall(self.code))

    @property
    def output(self) -> str | None:
        """What the commands print, if the page says so."""
        if self.language == "sh":
            return None
        return _PROMPTED.sub("", self.code)


def blocks(page: str) -> Iterator[Block]:
    """All blocks of a page."""
    end = 0
    for found in _BLOCK.finditer(page):
        block = found
        if found["indented"]:  # A fence under a step of a list is indented, too.
            block = _BLOCK.match(dedent(found["indented"])) or found
        indented = block["indented"]
        code = dedent(indented) if indented else block["fenced"]
        language = block["language"] or ("sh" if indented or _COMMAND.match(code) else "")
        yield Block(page[end : found.start()], language, code)
        end = found.end()


def section(page: str, heading: str) -> str:
    """The text of a page in ``docs`` between a heading and the next one."""
    text = (ROOT / "docs" / page).read_text()
    return re.split(r"(?m)^##+ ", text.split(f"# {heading}\n")[1])[0]


class DocumentationCase(ServerCase):
    """Runs pages, on free ports of this machine."""

    def setUp(self) -> None:
        """Make a checkout in which only the data is missing. It uses this Python environment."""
        super().setUp()
        for name in _CHECKOUT:
            (self.directory / name).symlink_to(ROOT / name)
        (self.directory / "var" / "lib").mkdir(parents=True)
        self.home = self.directory / "home"
        self.home.mkdir()
        environment = self.directory / ".venv"
        environment.mkdir()
        for path in Path(sys.prefix).iterdir():
            if path.name in ("bin", "lib", "lib64", "pyvenv.cfg"):
                (environment / path.name).symlink_to(path)
        for stamp in (".pip", ".client"):
            (environment / stamp).touch()  # so that make installs nothing
        self.client_port, self.peer_port, self.prometheus_port = free_ports(3)
        self.replica_ports = dict(zip((2479, 2480, 2579, 2580), free_ports(4), strict=True))
        self.cluster_port = six_ports()
        self._terminals: list[subprocess.Popen[bytes]] = []
        self.addCleanup(self.stop_servers)

    def run_page(self, page: str) -> None:
        """Run all its blocks."""
        for block in blocks(page):
            if _STOP.search(block.before):
                self.stop_servers()
            if block.excluded:
                continue
            if block.is_commands:
                self.run_block(block)
            elif names := _FILE_NAME.findall(block.before):
                (self.directory / names[-1]).write_text(self.localized(block.code))

    def run_block(self, block: Block) -> None:
        """Run commands until they end or, if they are servers, until they serve."""
        first, _, rest = block.script.partition("\n")
        scripts = [
            block.script,
            *(f"{other}\n{rest}" for other in _OTHER_MEMBER.findall(block.before) if other != first),
        ]
        running = [self._spawn(script) for script in scripts]
        for process, log in running:

            def is_done(process: subprocess.Popen[bytes] = process, log: Path = log) -> bool:
                if process.poll() is not None:
                    return True
                output = log.read_text()
                if block.output and _KEEPS_RUNNING.search(block.before):
                    return self._is_shown(output, block.output)
                return _SERVES.search(output) is not None

            until(f"the commands end or serve: {block.script}", is_done, HANG_S)
            output = log.read_text()
            if process.returncode is None:
                continue
            self.assertEqual(process.returncode, 0, f"{block.script}\n{output}")
            if block.output is not None:
                message = f"{block.script}printed {output!r}, not {self.localized(block.output)!r}"
                self.assertTrue(self._is_shown(output, block.output), message)

    def _is_shown(self, output: str, shown: str) -> bool:
        """Whether commands have printed what the page shows."""
        lines = self.localized(shown).split("\n")
        pattern = " *\n".join(re.escape(line).replace("…", ".*") for line in lines)
        return re.fullmatch(pattern, output) is not None

    def stop_servers(self) -> None:
        """Press Ctrl-C in each terminal in which a server runs."""
        while self._terminals:
            shell = self._terminals.pop()
            if shell.poll() is not None:
                continue
            os.killpg(shell.pid, signal.SIGINT)
            try:
                shell.wait(HANG_S)
            except subprocess.TimeoutExpired:
                os.killpg(shell.pid, signal.SIGKILL)
                raise

    def localized(self, text: str) -> str:
        """Replace addresses, ports and directories by those of this test."""
        text = re.sub(r"\b10\.0\.0\.(\d+)\b", r"127.0.0.\1", text)
        text = re.sub(r":2379\b", f":{self.client_port}", text)
        text = re.sub(r":2380\b", f":{self.peer_port}", text)
        text = re.sub(r":(2[45](?:79|80))\b", lambda port: f":{self.replica_ports[int(port[1])]}", text)
        text = re.sub(r":9091\b", f":{self.prometheus_port}", text)
        text = re.sub(r"\b(twistedkvctl|tkv) cluster\b", rf"\1 cluster --port={self.cluster_port}", text)
        return text.replace("/var/lib/", f"{self.directory}/var/lib/")

    def _spawn(self, script: str) -> tuple[subprocess.Popen[bytes], Path]:
        """Run a script in a terminal of its own, and return the file with its output."""
        log = self.directory / f".log-{os.urandom(4).hex()}"
        restore, save = f"[ ! -e {_STATE} ] || . ./{_STATE}", f"export -p > {_STATE}"
        with log.open("wb") as file:
            process = subprocess.Popen(
                # A process in the background, such as a nightly test run, may ignore Ctrl-C, and so would its children.
                [
                    *("env", "--default-signal=INT", "bash", "-eo", "pipefail", "-c"),
                    f"{restore}\n{self.localized(script)}\n{save}",
                ],
                cwd=self.directory,
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self._terminals.append(process)
        return process, log

    def _environment(self) -> dict[str, str]:
        """The variables of a user whose own Python environment is active, and who has no settings."""
        settings = ("ETCD", "TWISTEDKV", "MAKE", "XDG_CONFIG_HOME")  # `tkv login` writes to XDG_CONFIG_HOME
        usual = {name: text for name, text in os.environ.items() if not name.startswith(settings)}
        url = "https://127.0.0.1"
        return {
            **usual,
            "HOME": str(self.home),
            "PATH": os.pathsep.join([str(Path(sys.prefix) / "bin"), os.environ["PATH"]]),
            "TWISTEDKV_LISTEN_CLIENT_URLS": f"{url}:{self.client_port}",  # the default, but on a free port
            "TWISTEDKV_LISTEN_PEER_URLS": f"{url}:{self.peer_port}",
            "TWISTEDKVCTL_ENDPOINTS": f"{url}:{self.client_port}",
        }
