"""The drills in docs/backup.md, run on this machine. :mod:`tests.long.test_worst_day` has those with invitations."""

from __future__ import annotations

import re
import shlex
import sys
from itertools import chain

from tests import ROOT
from tests.support.documentation import Block, DocumentationCase
from tests.support.servers.cluster import until
from tests.support.servers.localcluster import TIMEOUT_S, LocalClusterCase
from tests.support.servers.processes import HANG_S
from twistedkv.cli.localcluster import PORTS

PAGE = (ROOT / "docs" / "backup.md").read_text()
COMMANDS = f"""set -e
tkv() {{ {shlex.quote(sys.executable)} -m twistedkv.cli "$@"; }}
twistedkv() {{ exec {shlex.quote(sys.executable)} -m twistedkv.app.main "$@"; }}
"""


def section(heading: str) -> str:
    """The text between a heading and the next one."""
    return re.split(r"(?m)^#+ ", PAGE.split(f"# {heading}\n")[1])[0]


class RestoreTests(DocumentationCase):
    def check_old_client(self, host: str) -> None:
        """Check that a certificate from before the restore reads the restored key."""
        files = "--cacert=saved-pki/ca.crt --cert=saved-pki/client.crt --key=saved-pki/client.key"
        command = f"tkv --endpoints=https://{host}:2379 {files} get greeting"
        self.run_block(Block("", "console", f"$ {command}\ngreeting\nhello\n"))

    def test_from_a_file(self) -> None:
        """A member is saved and restored, and the same file becomes a cluster of three. Clients keep their access."""
        self.run_page(section("Back up and restore one member"))
        self.check_old_client("127.0.0.1")
        self.stop_servers()
        self.run_page(section("Several members from a file"))
        self.check_old_client("127.0.0.3")

    def test_automatic_backups(self) -> None:
        """The member writes a backup at once."""
        self.run_page(section("Automatic backups"))
        until("a backup is written", lambda: any(self.directory.glob("backups/*.db")), HANG_S)
        self.run_block(Block("", "sh", "tkv snapshot status backups\n"))


class DrillTests(LocalClusterCase):
    def setUp(self) -> None:
        super().setUp()
        ports = {str(usual): str(port) for port, usual in enumerate(chain.from_iterable(PORTS), self.first_port)}
        self.page = re.sub(rf":({'|'.join(ports)})\b", lambda found: f":{ports[found[1]]}", PAGE)

    def blocks(self, heading: str) -> list[str]:
        """The blocks of commands from a heading on."""
        return re.findall(r"^```sh\n(.*?)^```$", self.page.partition(f"# {heading}\n")[2], re.MULTILINE | re.DOTALL)

    def test_lost_quorum(self) -> None:
        """Two of three members are lost, the third one continues alone, and one of the others is replaced, by the
        documented commands."""
        start, lose_two, go_on, replace, start_new, *_ = self.blocks("When the quorum is lost")
        self.assertEqual(start, "tkv cluster\n")
        settings = "".join(line + "\n" for line in lose_two.splitlines() if line.startswith("export"))
        self.cluster().until("^Ctrl-C")
        found = self.shell(f"{COMMANDS}set +e\n{lose_two}true")  # doctor ends with an error
        self.assertIn("once with --force-new-cluster", found)
        in_background = go_on.replace(" &\n", " > /dev/null 2>&1 &\n")  # so that the shell can end
        settings += f"export TWISTEDKVCTL_DIAL_TIMEOUT={TIMEOUT_S}s\n"  # the member may take its time on a busy machine
        self.assertEqual(self.shell(COMMANDS + settings + in_background), "greeting\nhello\n")
        replacing = self.spawn("/bin/sh", "-c", COMMANDS + settings + replace)
        replacing.until("^Waiting for m2 to start")
        self.spawn("/bin/sh", "-c", f"exec {start_new}")
        replacing.until("^Member .* promoted")
