"""Lasting differences between the members' disks and between their links."""

from collections.abc import Sequence
from random import Random


class Inequality:
    """Of the first members, one is far from the others, and another one has a slow disk.

    If a third one leads, the distant member can acknowledge a write long before the leader has committed it, while the
    slow one confirms reads at once. All other disks and links differ a little.
    """

    def __init__(self, random: Random, members: Sequence[int]) -> None:
        self._random = random
        distant, *others = random.sample(members, len(members))
        self._distance_s = {distant: random.choice([0.01, 0.03, 0.06])}
        self._sync_s = {slow: random.choice([0.05, 0.1, 0.2]) for slow in others[:1]}
        self._link_s: dict[tuple[int, int], float] = {}

    def sync_s(self, member_id: int) -> float:
        """The shortest time for a sync of a member's log."""
        if member_id not in self._sync_s:
            self._sync_s[member_id] = self._random.choice([0.0, 0.003, 0.01])
        return self._sync_s[member_id]

    def link_s(self, source: int, target: int) -> float:
        """The time that is added to each message in this direction."""
        way = (source, target)
        if way not in self._link_s:
            distance_s = sum(self._distance_s.get(member, 0.0) for member in way)
            self._link_s[way] = distance_s * self._random.uniform(0.5, 1.5) + self._random.choice([0.0, 0.0, 0.004])
        return self._link_s[way]
