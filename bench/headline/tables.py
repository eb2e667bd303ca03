"""What is measured: the rows and columns of each table."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from bench.databases import DATABASE_SERVERS
from bench.headline.bursts import Burst
from bench.headline.clusters import Setup
from bench.headline.failover import CLIENTS, Failover
from bench.headline.fleet import RollingRestart, Storm
from bench.headline.generators import EtcdBenchmark, H2load, Load, Method
from bench.headline.lightload import RATES, LightLoad
from bench.headline.neighbours import NOISES, Neighbours
from bench.headline.runs import LoadTest
from bench.headline.slowleader import SETTLING_S, SlowLeader
from bench.headline.storages import LOADS, Storage

Experiment = LoadTest | Failover | SlowLeader | Storm | RollingRestart | LightLoad | Neighbours | Storage | Burst


@dataclass(frozen=True, slots=True)
class Column:
    """One figure of a run."""

    title: str
    figure: Callable[[Any], float | None]  # from the result of the experiment; None if it lacks the figure
    style: str
    is_higher_better: bool = False


@dataclass(frozen=True, slots=True)
class Table:
    """Experiments with the same figures."""

    title: str
    rows: Mapping[str, Experiment]  # by title
    compared: Column  # This figure has a ratio, and is in the chart.
    details: Sequence[Column] = ()
    parts: Sequence[str] = ()  # If a run has several loads, these are the keys of its result. Each gets a line.

    def only(self, *titles: str) -> Table:
        """The table with only these rows."""
        return replace(self, rows={title: self.rows[title] for title in titles})


_SINGLE: Final = Setup(members=1)
_THREE: Final = Setup(members=3)
_OPEN: Final = Setup(members=3, demands_certificate=False)  # h2load has no client certificate.
_LOCAL: Final = Setup(members=3, is_production=True)
_BUSY: Final = replace(_LOCAL, busy_processes=2)
_NEAR: Final = replace(_LOCAL, round_trip_ms=2)
_ZONES: Final = replace(_NEAR, sync_ms=3)
_DISTANT: Final = replace(_LOCAL, round_trip_ms=20)

_RATE: Final = Column("requests per second", lambda run: run.sent.rate, ",.0f", is_higher_better=True)
_COSTS: Final = (
    Column("CPU µs", lambda run: run.cpu_us, ",.0f"),
    Column("p99 ms", lambda run: run.sent.p99_ms, ".1f"),
    Column("generator's share of a core", lambda run: run.generator_share, ".0%"),
)
_FAILOVERS: Final = {
    "Leader killed": Failover(_DISTANT, is_killed=True),
    "Leader cut off": Failover(_DISTANT, is_killed=False),
}


def _clients(count: int) -> str:
    return "1 client" if count == 1 else f"{count} clients"


def _wait(name: str) -> Column:
    return Column(f"p99 ms ({name})", lambda waits: waits.p99_ms[name], ".1f")


TABLES: Final = {
    "reads": Table(
        "Linearizable reads, members 20 ms apart",
        {
            f"At {where}, {_clients(count)}": LoadTest(_DISTANT, Load(Method.RANGE, count), at_follower)
            for where, at_follower in (("the leader", False), ("a follower", True))
            for count in (1, 40)
        },
        Column("round trips", lambda run: run.sent.median_ms / _DISTANT.round_trip_ms, ".2f"),
    ),
    "outage": Table(
        "Failover, members 20 ms apart",
        _FAILOVERS,
        Column("seconds without writes", lambda outage: outage.seconds, ".2f"),
    ),
    "errors": Table(
        f"Failover, {CLIENTS} clients that write through followers",
        _FAILOVERS,
        Column("clients with an error", lambda outage: outage.failed_clients, "d"),
    ),
    "zones": Table(
        "Put at the leader, members 2 ms apart, syncs of 3 ms",
        {
            "1 client": LoadTest(_ZONES, Load(Method.PUT, 1)),
            "50 clients, 500 Puts per second": LoadTest(_ZONES, Load(Method.PUT, 50, per_second=10)),
        },
        Column("median ms", lambda run: run.sent.median_ms, ".1f"),
    ),
    "writes": Table(
        "Put through a follower, 1 client, syncs of 3 ms",
        {
            f"Members {distance_ms} ms apart": LoadTest(
                replace(_ZONES, round_trip_ms=distance_ms), Load(Method.PUT, 1), at_follower=True
            )
            for distance_ms in (20, 2)
        },
        Column("median ms", lambda run: run.sent.median_ms, ".1f"),
    ),
    "follower": Table(
        "Through a follower, three members on one machine",
        {
            f"{method.value}, {_clients(count)}": LoadTest(_LOCAL, Load(method, count), at_follower=True)
            for count in (50, 1)
            for method in Method
        },
        _RATE,
        _COSTS,
    ),
    "busy": Table(
        "Through a follower, beside two busy processes",
        {f"Put, {_clients(count)}": LoadTest(_BUSY, Load(Method.PUT, count), at_follower=True) for count in (50, 1)},
        _RATE,
        _COSTS,
    ),
    "single": Table(
        "One member without users, encryption and backups",
        {f"{method.value}, 50 clients": LoadTest(_SINGLE, Load(method, 50)) for method in Method},
        _RATE,
        _COSTS,
    ),
    "slow-leader": Table(
        f"Put at a healthy follower, {SETTLING_S} s after a fault begins, members 2 ms apart",
        {
            "All members healthy": SlowLeader(_NEAR),
            "Leader runs 10% of the time": SlowLeader(_NEAR, is_starved=True),
            "Leader 90 ms from the others": SlowLeader(_NEAR, round_trip_ms=90),
        },
        Column("median ms", float, ".1f"),
    ),
    "storm": Table(
        "Handshakes with one member, all at once",
        {"3,000 clients": Storm(_SINGLE, 3000)},
        Column("ms that a connected client waits", lambda storm: storm.longest_wait_ms, ",d"),
        (Column("failed", lambda storm: storm.failed, ",d"), Column("CPU ms", lambda storm: storm.cpu_ms, ".1f")),
    ),
    "restart": Table(
        "Rolling restart, a lease of 10 s for each client",
        {f"{count:,} clients": RollingRestart(_LOCAL, count) for count in (1500, 3000)},
        Column("lost leases", lambda restart: restart.lost_leases, ",d"),
        (Column("share of a core at rest", lambda restart: restart.share_at_rest, ".0%"),),
    ),
    "writer": Table(
        "One writer through a follower, without users, encryption and backups",
        {
            f"{generator.name}, {where}": LoadTest(setup, Load(Method.PUT, 1), at_follower=True, generator=generator)
            for generator, where, setup in (
                (EtcdBenchmark(), "on one machine", _OPEN),
                (H2load(), "on one machine", _OPEN),
                (H2load(), "2 ms apart, syncs of 3 ms", replace(_OPEN, round_trip_ms=2, sync_ms=3)),
            )
        },
        _RATE,
        _COSTS,
    ),
    "saturated": Table(
        "One member under h2load",
        {
            "Put, 20 at a time on each of 10 connections": LoadTest(
                replace(_SINGLE, demands_certificate=False), Load(Method.PUT, 10, 20), generator=H2load()
            )
        },
        _RATE,
        _COSTS,
    ),
    "light-load": Table(
        "CPU time under a light load, without a user",
        {"Three members": LightLoad(_OPEN)},
        Column("share of a core", float, ".2%"),
        parts=tuple(RATES),
    ),
    "fairness": Table(
        "One member, beside a noisy client",
        {noise: Neighbours(_SINGLE, noise) for noise in NOISES},
        _wait("get"),
        (_wait("put"), _wait("event"), Column("noisy requests per second", lambda waits: waits.noisy_rate, ",.0f")),
    ),
    "bursts": Table(
        "Calls that start at once, at a follower of three",
        {
            "100 Puts of 1 MB": Burst(_THREE, "puts", 100, 1_000_000),
            "5,000 Puts of 30 kB": Burst(_THREE, "puts", 5000, 30_000),
            "100 Puts of 1 MB on 30 connections": Burst(_THREE, "puts", 100, 1_000_000, connections=30),
            "300 Puts of 1 MB on 30 connections": Burst(_THREE, "puts", 300, 1_000_000, connections=30),
            "20,000 gets of 30 kB": Burst(_THREE, "gets", 20_000, 30_000),
            "300 watch streams replay 2 MB each, and send a transaction": Burst(_THREE, "replays", 300, 2_000_000),
            "15,000 watches with a stream each": Burst(_THREE, "watches", 15_000),
            "15,000 KeepAliveOnce": Burst(_THREE, "renewals", 15_000),
            "20,000 gets whose callers give up, and try again": Burst(_THREE, "retries", 20_000, 100),
        },
        Column("seconds", lambda burst: burst.seconds, ".1f"),
        (
            Column("failed calls", lambda burst: burst.failed, ",d"),
            Column("lost leases", lambda burst: burst.is_lease_lost, "d"),
            Column("the follower's peak MiB", lambda burst: burst.peak_mib, ",.0f"),
        ),
    ),
    "storages": Table(
        "One member, by storage",
        {"SQLite": Storage()}
        | {
            " with ".join((database.name, *options)): Storage(name, options)
            for name, database in DATABASE_SERVERS.items()
            for options in ((), ("--log-in-storage",))
        },
        Column("writes per second", lambda written: written.rate, ",.0f", is_higher_better=True),
        (
            Column("CPU µs", lambda written: written.cpu_us, ",.0f"),
            Column("the database's CPU µs", lambda written: written.database_cpu_us, ",.0f"),
        ),
        parts=tuple(LOADS),
    ),
}
DEFAULT_TABLES: Final = ("reads", "outage", "errors", "zones", "writes", "follower", "busy", "single")

# The rows of README's chart. All have three members with mutual TLS and a user.
SUMMARY: Final = (
    TABLES["reads"].only("At the leader, 40 clients", "At a follower, 40 clients"),
    TABLES["outage"],
    TABLES["slow-leader"].only("Leader runs 10% of the time", "Leader 90 ms from the others"),
    TABLES["restart"].only("1,500 clients"),
    TABLES["zones"],
    TABLES["writes"].only("Members 20 ms apart"),
    TABLES["follower"].only("Put, 50 clients", "Range, 50 clients", "Put, 1 client"),
    TABLES["busy"].only("Put, 1 client"),
)
