"""Requests to the other members' peer ports."""

from twisted.internet.defer import Deferred

from tests.support.logs import logged_warnings
from tests.support.members.membercase import START_S, PlayedCase, started
from twistedkv.server.peersite import ask_others

ME, CONNECTED, DOWN = 1, 2, 3


class AskOthersTests(PlayedCase):
    def test_members_that_do_not_answer_are_left_out(self) -> None:
        """Members that do not answer are left out.

        A member that is down for days is not reported each time it is asked.
        """
        warnings = logged_warnings(self)
        self.play(started(ME), started(CONNECTED), started(DOWN))
        self.peers.active[CONNECTED] = START_S
        answers = Deferred.fromCoroutine(ask_others(self.member.cluster, "/version", lambda reply: reply.status))
        for asked in self.peers.take():
            asked.reply.errback(ConnectionError("refused"))
        self.assertEqual(self.successResultOf(answers), {})
        self.assertEqual(warnings, ["no answer from member 2 at /version: ConnectionError('refused')"])
