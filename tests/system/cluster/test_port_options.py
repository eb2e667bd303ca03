"""The options of the client port. tests/postgresql/test_http_api.py has the same test for a standby."""

from tests.support.load.crash import FAST_ELECTION
from tests.support.servers.cases.portoptions import PortOptionsCase
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.servers.launchers.production import QUOTAS


class PortOptionsTests(PortOptionsCase):
    not_preset = (QUOTAS,)  # They would be set through the gateway, which is disabled.

    def test_options_apply_with_and_without_a_quorum(self) -> None:
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=FAST_ELECTION, secure=False)
        member = cluster.members[0]
        self.set_options(member)
        cluster.start()
        self.assert_options_apply(member)
        member.stop()
        cluster.kill_all()
        member.spawn()
        self.assert_options_apply(member)
