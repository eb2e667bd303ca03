"""``/v2/stats``: statistics of this member, its v2 store and its followers.

Source: etcd ``server/etcdserver/api/v2http/client.go`` (statsHandler), ``v2stats/{server,leader}.go``,
``v2store/stats.go``; Go 1.16 ``encoding/json/encode.go`` (floatEncoder) for the format of numbers.
"""

from collections.abc import Iterable
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final

from twistedkv.api.v2.interfaces import V2Request
from twistedkv.gocompat.durations import duration_text
from twistedkv.gocompat.jsontext import go_string
from twistedkv.protocols.http import JSON, NO_METHOD_HERE, CompleteResponse, sized
from twistedkv.server.member import Member
from twistedkv.server.metrics.peerstats import AppendRates, FollowerStats, PeerStats

_NOT_LEADER: Final = CompleteResponse(403, JSON, b'{"message":"not current leader"}')
_NS_IN_S: Final = 1_000_000_000


class V2Stats:
    """Serves ``/v2/stats/self``, ``/v2/stats/leader`` and ``/v2/stats/store``.

    During an election, they still show the previous leader, like in etcd.

    Args:
        member: this member.
        name: the member's configured name.
        stats: statistics of the appends it sent and received.
    """

    def __init__(self, member: Member, name: str, stats: PeerStats) -> None:
        self._member = member
        applier = member.state.applier
        self._store = applier.v2
        self._membership = applier.membership
        self._me = member.cluster.member_id
        self._clock = member.reactor
        self._wall_s = member.state.wall_s
        self._name = name
        self._stats = stats
        self._started_at = self._led_at = ""  # These are formatted wall-clock times.
        self._led_s = 0.0  # The monotonic time at which the leader was first seen.
        self._leader = 0

    def start(self) -> None:
        """Start recording leader changes. Call this before the member starts, so that none is missed."""
        self._started_at = self._led_at = go_time(self._wall_s())
        self._led_s = self._clock.seconds()
        self._member.events.observe_leader(self._note_leader)
        self._note_leader()

    async def answer(self, request: V2Request) -> CompleteResponse:
        """See :data:`~twistedkv.api.v2.interfaces.V2Endpoint`."""
        if request.method != "GET":
            return NO_METHOD_HERE
        if request.path.endswith("/self"):
            text = self._self()
        elif request.path.endswith("/store"):
            counts = self._store.counters.counts | {"watchers": self._store.hub.count}
            text = _object((name, str(count)) for name, count in counts.items())
        elif self._member.is_leader:
            text = self._followers()
        else:
            return _NOT_LEADER
        return sized(200, JSON, text.encode("utf-8"))

    def _note_leader(self) -> None:
        leader = self._member.leader
        if leader and leader != self._leader:
            self._leader = leader
            self._led_at = go_time(self._wall_s())
            self._led_s = self._clock.seconds()

    def _self(self) -> str:
        me, leader, stats = self._me, self._leader, self._stats
        uptime = duration_text(self._clock.seconds() - self._led_s)
        return (
            f'{{"name":{go_string(self._name)},"id":"{me:x}",'
            f'"state":"{"StateLeader" if leader == me else "StateFollower"}","startTime":"{self._started_at}",'
            f'"leaderInfo":{{"leader":"{f"{leader:x}" if leader else ""}","uptime":"{uptime}",'
            f'"startTime":"{self._led_at}"}},'
            f'"recvAppendRequestCnt":{stats.received.count}{_rates("recv", stats.received.rates())},'
            f'"sendAppendRequestCnt":{stats.sent.count}{_rates("send", stats.sent.rates())}}}'
        )

    def _followers(self) -> str:
        me, followers = self._me, self._stats.followers
        others = sorted((f"{peer:x}", peer) for peer in self._membership.members if peer != me)
        return (
            f'{{"leader":"{me:x}","followers":{_object((text, _follower(followers[peer])) for text, peer in others)}}}'
        )


def go_float(number: float) -> str:
    """Format a finite number like Go's JSON: as short as possible, with an exponent only if very small or large."""
    text = repr(number)
    if number and not 1e-6 <= abs(number) < 1e21:
        return text.replace("e-0", "e-")
    if "e" in text:
        text = f"{Decimal(text):f}"
    return text.removesuffix(".0")


def go_time(seconds: float) -> str:
    """Format a time since 1970 like Go's JSON: in the local time zone, without trailing zeros."""
    whole = int(seconds)
    digits = f"{int((seconds - whole) * _NS_IN_S):09d}".rstrip("0")
    moment = datetime.fromtimestamp(whole, UTC).astimezone().isoformat()
    date, zone = moment[:19], moment[19:]
    return date + (f".{digits}" if digits else "") + ("Z" if zone == "+00:00" else zone)


def _rates(direction: str, rates: AppendRates) -> str:
    shown = {f"{direction}PkgRate": rates.appends_per_s, f"{direction}BandwidthRate": rates.bytes_per_s}
    return "".join(f',"{name}":{go_float(rate)}' for name, rate in shown.items() if rate)


def _follower(stats: FollowerStats) -> str:
    latency = stats.latency()
    shown = {
        "current": latency.current,
        "average": latency.average,
        "standardDeviation": latency.standard_deviation,
        "minimum": latency.minimum,
        "maximum": latency.maximum,
    }
    latencies = _object((name, go_float(number)) for name, number in shown.items())
    return f'{{"latency":{latencies},"counts":{{"fail":{stats.failed},"success":{stats.succeeded}}}}}'


def _object(members: Iterable[tuple[str, str]]) -> str:
    """Build a JSON object from values that are already encoded."""
    return "{" + ",".join(f'"{name}":{value}' for name, value in members) + "}"
