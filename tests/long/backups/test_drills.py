"""Recovery from quorum loss in the cluster of ``tkv cluster``, whose members cannot be invited."""

import shlex
import sys

from tests.support.servers.cases.localcluster import TIMEOUT_S, LocalClusterCase


class DrillTests(LocalClusterCase):
    def test_lost_quorum(self) -> None:
        """Two of three members are lost, the third one continues alone, and one of the others is replaced."""
        m1, m2 = (f"https://127.0.0.1:{self.first_port + offset}" for offset in (1, 3))
        setup = f"""set -e
            tkv() {{ {shlex.quote(sys.executable)} -m twistedkv.cli "$@"; }}
            export TWISTEDKVCTL_ENDPOINTS=https://127.0.0.1:{self.first_port}
            export TWISTEDKVCTL_CACERT=data-cluster/pki/ca.crt
            export TWISTEDKVCTL_CERT=data-cluster/pki/client.crt TWISTEDKVCTL_KEY=data-cluster/pki/client.key
        """
        self.cluster().until("^Ctrl-C")
        diagnosis = self.shell(f"""{setup}
            tkv put greeting hello
            kill -9 $(cat data-cluster/m2/pid) $(cat data-cluster/m3/pid)
            rm -r data-cluster/m2/data data-cluster/m3/data
            tkv doctor || true
        """)
        self.assertIn("once with --force-new-cluster", diagnosis)
        setup += f"export TWISTEDKVCTL_DIAL_TIMEOUT={TIMEOUT_S}s\n"  # the member may take its time on a busy machine
        value = self.shell(f"""{setup}
            kill $(cat data-cluster/m1/pid)
            data-cluster/m1/start.sh --force-new-cluster > /dev/null 2>&1 &
            tkv get greeting
        """)
        self.assertEqual(value, "greeting\nhello\n")
        replacing = self.spawn("/bin/sh", "-c", f"{setup}tkv member replace m2 m2 --peer-urls={m2}")
        replacing.until("^Waiting for m2 to start")
        start = f"data-cluster/m2/start.sh --initial-cluster-state=existing --initial-cluster=m1={m1},m2={m2}"
        self.spawn("/bin/sh", "-c", f"exec {start}")
        replacing.until("^Member .* promoted")
