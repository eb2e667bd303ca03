"""The last move of leadership, and the wait until the next one.

All voters repeat both in their reports. So they outlast a change of the leader and a rolling restart, without an entry
in the log.
"""

from typing import Final

from twistedkv.pb.leadership_pb2 import LeaderMove, VoterReport

WAITS_S: Final = (120, 480, 1800, 7200, 21600)  # The wait after the first automatic move, after the second, and so on.
RESET_S: Final = 21600  # This long after the end of a wait, the next move counts as the first again.
FIRST_RETRY_S: Final = 20  # The wait after a first attempt that has failed, as it may if packets are lost.


class MoveBackoff:
    """One member's copy of the cluster's last move and wait."""

    def __init__(self, now_s: float) -> None:
        self.last = LeaderMove()
        self.until_s = now_s  # No automatic move begins before this time.

    def record(self, move: LeaderMove, steps: int, now_s: float) -> None:
        """Record a move of this member, and begin a wait that is ``steps`` steps longer; 0 keeps the current wait."""
        before = self.last.backoff if now_s < self.until_s + RESET_S else 0
        move.number, move.backoff = self.last.number + 1, min(before + steps, len(WAITS_S))
        self.last = move
        if steps:
            self.until_s = now_s + WAITS_S[move.backoff - 1]

    def failed(self, move: LeaderMove, now_s: float, *, has_timed_out: bool = False) -> None:
        """Allow an early retry if ``move`` was a first automatic attempt.

        After a timeout, the short wait begins anew. If another member has won the election, the wait never gets longer.
        """
        if move.backoff == 1 and not move.is_manual:
            self.until_s = now_s + FIRST_RETRY_S if has_timed_out else min(self.until_s, now_s + FIRST_RETRY_S)

    def learn(self, report: VoterReport, now_s: float) -> bool:
        """Adopt the move in another voter's report if it is newer. Returns whether it was."""
        is_newer = (report.move.term, report.move.number) > (self.last.term, self.last.number)
        if is_newer:
            self.last, self.until_s = report.move, now_s + report.wait_seconds
        return is_newer
