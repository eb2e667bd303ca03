"""Measures the round trips between voters, from the reports that they send each other.

As in RTCP (RFC 3550 §6.4.1), a report echoes the timestamp of the last report in the other direction, and says for how
long that was held. For example, A sends a report at 10 s. B's next report arrives at 11.6 s, and says that B held A's
for 1.5 s. So the round trip took 0.1 s, including the time until each process read its socket.

An immediate response would need twice as many messages. It would also hide the pauses of A, because a process that has
just sent a request is usually still running when the response arrives.
"""

from collections import deque
from collections.abc import Callable, Collection
from math import inf
from typing import Final

from twistedkv.pb.leadership_pb2 import VoterReport
from twistedkv.server.leadership.policy import Rating, is_clearly_shorter

# The intervals between two reports on a link. They are not round, so that they do not coincide with periodic pauses.
INTERVAL_S: Final = 2.23
SHORT_INTERVAL_S: Final = 0.223  # This applies while a link needs more samples.
WINDOW_S: Final = 7.0  # Older samples and reports are dropped.


class VoterLink:
    """The recent round trips to another voter, and its last report."""

    def __init__(self) -> None:
        self.report: VoterReport | None = None
        self._received_s = self._sent_s = -inf
        self._samples: deque[tuple[float, float]] = deque()  # The end and the duration of each round trip.

    def stamp(self, report: VoterReport, now_s: float) -> None:
        """Set the times in a report that is sent on this link."""
        report.sent_seconds = self._sent_s = now_s
        report.echo_seconds = 0.0 if self.report is None else self.report.sent_seconds
        report.held_seconds = 0.0 if self.report is None else now_s - self._received_s

    def receive(self, report: VoterReport, now_s: float) -> None:
        """Record a report from the other voter."""
        self.report, self._received_s = report, now_s
        elapsed_s = now_s - report.echo_seconds
        if report.echo_seconds and 0 <= elapsed_s < WINDOW_S:
            self._samples.append((now_s, max(0.0, elapsed_s - report.held_seconds)))
        else:  # The other voter has restarted, or does not receive our reports.
            self._samples.clear()

    def expire(self, now_s: float) -> None:
        """Drop what is older than :data:`WINDOW_S`."""
        while self._samples and now_s - self._samples[0][0] > WINDOW_S:
            self._samples.popleft()
        if now_s - self._received_s > WINDOW_S:
            self.report = None

    def is_due(self, now_s: float) -> bool:
        """Whether it is time for the next report."""
        return now_s - self._sent_s > INTERVAL_S - SHORT_INTERVAL_S or self.needs_samples

    @property
    def needs_samples(self) -> bool:
        """Whether the link is new, or its round trips vary too much to be judged from a few."""
        if len(self._samples) < 2:
            return self.report is not None
        durations_s = self._sorted_s()
        return is_clearly_shorter(durations_s[0], durations_s[-1])

    @property
    def is_up(self) -> bool:
        """Whether there was a recent round trip. The methods below require one."""
        return bool(self._samples)

    def percentile_s(self) -> float:
        """The 90th percentile, which shows lost packets. The longest round trip only counts if it is the only one."""
        return self._sorted_s()[int(0.9 * (len(self._samples) - 1))]

    def shortest_s(self) -> float:
        """The shortest round trip, which shows the distance."""
        return self._sorted_s()[0]

    def current_s(self) -> float:
        """The percentile, or the last round trip if that was longer."""
        return max(self.percentile_s(), self._samples[-1][1])

    def _sorted_s(self) -> list[float]:
        return sorted([duration_s for _, duration_s in self._samples])


class VoterLinks:
    """This member's links to all other voters."""

    def __init__(self, me: int) -> None:
        self._me = me
        self.by_id: dict[int, VoterLink] = {}

    def refresh(self, voters: Collection[int], now_s: float) -> None:
        """Adapt to the current voters, and drop old samples. A learner has no links."""
        others = sorted(voter for voter in voters if voter != self._me) if self._me in voters else []
        self.by_id = {voter: self.by_id.get(voter) or VoterLink() for voter in others}
        for link in self.by_id.values():
            link.expire(now_s)

    def round_trips_s(self, measure: Callable[[VoterLink], float] = VoterLink.percentile_s) -> dict[int, float]:
        """The round trip to each voter that this member reaches."""
        return {voter: measure(link) for voter, link in self.by_id.items() if link.is_up}

    def candidates(self) -> dict[int, Rating]:
        """The ratings of the voters that this member reaches, and that say that they can lead.

        Each link counts with the worse of the measurements at its two ends, so that a doubt favours the leader.
        """
        own = self.round_trips_s()
        reports = {voter: link.report for voter, link in self.by_id.items() if link.report is not None}
        rows = {voter: {each.member: each.seconds for each in report.round_trips} for voter, report in reports.items()}
        rows[self._me] = own
        ratings = {}
        for voter, report in reports.items():
            if report.can_lead and voter in own:
                confirmed = {
                    other: max(seconds, rows[other][voter]) if other in rows else seconds
                    for other, seconds in rows[voter].items()
                    if (voter in rows[other] if other in rows else other in self.by_id)
                }
                ratings[voter] = Rating.of(confirmed, len(self.by_id) + 1, report.sync_seconds)
        return ratings
