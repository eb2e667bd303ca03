"""The drills in docs/backup.md, run on this machine. :mod:`tests.long.test_worst_day` has those with invitations."""

from __future__ import annotations

import re
import shlex
import signal
import sys
from itertools import chain

from tests import ROOT
from tests.support.servers.localcluster import TIMEOUT_S, LocalClusterCase
from twistedkv.cli.localcluster import PORTS

COMMANDS = f"""set -e
tkv() {{ {shlex.quote(sys.executable)} -m twistedkv.cli "$@"; }}
twistedkv() {{ exec {shlex.quote(sys.executable)} -m twistedkv.app.main "$@"; }}
"""
READY = "ready to serve client requests"


class DrillTests(LocalClusterCase):
    def setUp(self) -> None:
        super().setUp()
        text = (ROOT / "docs" / "backup.md").read_text()
        ports = {str(usual): str(port) for port, usual in enumerate(chain.from_iterable(PORTS), self.first_port)}
        text = re.sub(rf":({'|'.join(ports)})\b", lambda found: f":{ports[found[1]]}", text)
        self.page = text

    def blocks(self, heading: str) -> list[str]:
        """The blocks of commands from a heading on."""
        return re.findall(r"^```sh\n(.*?)^```$", self.page.partition(f"# {heading}\n")[2], re.MULTILINE | re.DOTALL)

    def test_several_members_from_a_file(self) -> None:
        """A server writes backups. The newest one becomes a cluster of three, by the documented commands."""
        start, save, *_ = self.blocks("Automatic backups")
        create, restore, check, *_ = self.blocks("Several members from a file")
        url = "https://127.0.0.1"
        ports = f"export TWISTEDKV_LISTEN_CLIENT_URLS={url}:{self.first_port}\n"  # the defaults may be in use
        ports += f"export TWISTEDKV_LISTEN_PEER_URLS={url}:{self.first_port + 1}\n"
        server = self.spawn("/bin/sh", "-c", COMMANDS + ports + start)
        server.until("wrote a backup of revision 1 ")
        endpoint = f"export TWISTEDKVCTL_ENDPOINTS={url}:{self.first_port}\n"
        self.assertIn("Snapshot saved at backups/twistedkv-", self.shell(COMMANDS + endpoint + save))
        server.process.send_signal(signal.SIGINT)
        server.process.wait(TIMEOUT_S)

        self.shell(COMMANDS + create)
        first = "name=a address=127.0.0.1\n"
        self.assertTrue(restore.startswith(first))
        others = [restore.replace(first, f"name={name} address=127.0.0.{n}\n") for name, n in (("b", 2), ("c", 3))]
        members = [self.spawn("/bin/sh", "-c", COMMANDS + block) for block in (restore, *others)]
        for member in members:
            member.until(READY)
        self.assertEqual(self.shell(COMMANDS + check), "greeting\nhello\n")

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
