"""Keeps the results in a file, shows them as Markdown tables, and says which of them fail the run."""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from math import inf
from pathlib import Path
from typing import NamedTuple

from bench.large.dataset import Row
from bench.large.deployment import ETCD, MYSQL, OURS, POSTGRESQL, SERVERS, SQLITE, Figures
from bench.report import markdown

MAX_STALL_S = 0.05
# The maximum ratio of the time on a database server to the time on SQLite, for rows that have a time limit.
MAX_START_RATIO = 4
# Smaller differences are within the error of the measurement.
_CPU_MARGIN_S = 0.01
_MEMORY_MARGIN_BYTES = 8 << 20
_NAMES = {ETCD: "etcd", SQLITE: "SQLite", POSTGRESQL: "PostgreSQL", MYSQL: "MySQL"}

LEGEND = f"""\
Each cell has the figures of etcd / twistedkv on SQLite / on PostgreSQL / on MySQL; etcd has no directories. \
"Database" is the CPU time of the database server. \
A **bold** figure is behind: more CPU time or memory than etcd, a stall of more than \
{MAX_STALL_S * 1000:.0f} ms, or above a limit. "Database" is bold if it puts the member behind. The CPU time of a \
snapshot or a catch-up may be twice etcd's, and that of HashKV 10 times."""


class Column(NamedTuple):
    """One figure of all servers."""

    heading: str
    text: Callable[[Figures], str]
    is_behind: Callable[[Row, Figures, Figures | None], object]  # called with twistedkv's figures and etcd's
    servers: Sequence[str] = SERVERS


def _seconds(value: float) -> str:
    return f"{value:.{2 if value < 10 else 1}f}"


def _exceeds_cpu(row: Row, cpu_s: float, etcd: Figures | None) -> bool:
    return etcd is not None and cpu_s > row.cpu_factor * etcd.cpu_s + _CPU_MARGIN_S


def _exceeds_memory(row: Row, ours: Figures, etcd: Figures | None) -> bool:
    is_above_etcd = etcd is not None and ours.added_bytes > etcd.added_bytes + _MEMORY_MARGIN_BYTES
    return is_above_etcd or ours.added_bytes > (row.max_bytes or ours.added_bytes)


_CPU = Column("CPU s", lambda each: _seconds(each.cpu_s), lambda row, ours, etcd: _exceeds_cpu(row, ours.cpu_s, etcd))
_DATABASE = Column(
    "database",
    lambda each: _seconds(each.database_cpu_s),
    lambda row, ours, etcd: _exceeds_cpu(row, ours.cpu_s + ours.database_cpu_s, etcd),
    [POSTGRESQL, MYSQL],
)
_MEMORY = Column("added MiB", lambda each: f"{each.added_bytes >> 20:,}", _exceeds_memory)
_STALL = Column("stall ms", lambda each: f"{each.stall_s * 1000:,.0f}", lambda _, ours, __: ours.stall_s > MAX_STALL_S)
_TURNS = Column(
    "slow turns",
    lambda each: "-" if each.slow_turns is None else str(each.slow_turns),
    lambda _, ours, __: ours.slow_turns,
    OURS,
)
ONE_MEMBER = (_CPU, _DATABASE, _MEMORY, _STALL, _TURNS)
WITHOUT_ETCD = (
    _CPU._replace(servers=OURS),
    _DATABASE,
    _MEMORY._replace(servers=OURS),
    _STALL._replace(servers=OURS),
    _TURNS,
)
THREE_MEMBERS = (
    *ONE_MEMBER,
    Column("elections", lambda each: str(each.elections), lambda _, ours, __: ours.elections),
    Column("expired leases", lambda each: str(each.expired_leases), lambda _, ours, __: ours.expired_leases),
)
STARTS = (
    Column("seconds", lambda each: f"{each.seconds:.1f}", lambda row, ours, _: ours.seconds > (row.max_s or inf)),
    _CPU,
    _DATABASE,
    _MEMORY._replace(heading="peak MiB"),
    Column("MiB on disk", lambda each: f"{each.database_bytes >> 20:,}", lambda *_: False),
)


class Results:
    """The figures by size, row and server. The file has a line of JSON for each; a later line replaces an earlier."""

    def __init__(self, path: Path, *, keep: bool) -> None:
        self._path = path
        self._figures: dict[tuple[float, str, str], Figures] = {}
        path.parent.mkdir(parents=True, exist_ok=True)
        if not keep or not path.exists():
            path.write_text("")
        for fields in map(json.loads, path.read_text().splitlines()):
            key = fields.pop("size"), fields.pop("row"), fields.pop("server")
            self._figures[key] = Figures(**fields)

    @property
    def sizes(self) -> list[float]:
        """The sizes that have results, largest first."""
        return sorted({size for size, _, _ in self._figures}, reverse=True)

    def add(self, size: float, row: Row, server: str, figures: Figures) -> None:
        """Add a result, and save it."""
        self._figures[size, row.name, server] = figures
        with self._path.open("a") as file:
            file.write(json.dumps({"size": size, "row": row.name, "server": server, **asdict(figures)}) + "\n")

    def table(self, heading: str, size: float, rows: Sequence[Row], columns: Sequence[Column]) -> str:
        """A table of the rows that have results; empty if there are none."""
        rows = [row for row in rows if any((size, row.name, server) in self._figures for server in SERVERS)]
        titles = [heading if size == 1 else f"{heading}, at {size:g} of the size", *(row.title for row in rows)]
        cells = [[column.heading, *(self._cell(size, row, column) for row in rows)] for column in columns]
        return markdown([titles, *cells]) if rows else ""

    def failures(self, rows: Sequence[Row]) -> Iterator[str]:
        """Describe each error, and each election, expired lease and exceeded limit of twistedkv."""
        by_name = {row.name: row for row in rows}
        for (size, name, server), figures in self._figures.items():
            row, where = by_name[name], f"{name} on {_NAMES[server]} at size {size:g}"
            if figures.error:
                yield f"{where}: {figures.error}"
            if server == ETCD:
                continue
            if figures.elections or figures.expired_leases:
                yield f"{where}: {figures.elections} elections, {figures.expired_leases} expired leases"
            if row.max_bytes and figures.added_bytes > row.max_bytes:
                yield f"{where}: {figures.added_bytes:,} bytes of memory instead of at most {row.max_bytes:,}"
            if row.max_s and figures.seconds > row.max_s:
                yield f"{where}: {figures.seconds:.1f} s instead of at most {row.max_s:g} s"
            sqlite = self._valid(size, row, SQLITE)
            if row.max_s and sqlite and figures.seconds > MAX_START_RATIO * sqlite.seconds:
                yield f"{where}: more than {MAX_START_RATIO} times as long as on SQLite"

    def _valid(self, size: float, row: Row, server: str) -> Figures | None:
        figures = self._figures.get((size, row.name, server))
        return None if figures is None or figures.error else figures

    def _cell(self, size: float, row: Row, column: Column) -> str:
        texts = []
        for server in column.servers:
            if (figures := self._valid(size, row, server)) is None:
                texts.append("**failed**" if (size, row.name, server) in self._figures else "-")
            elif server != ETCD and column.is_behind(row, figures, self._valid(size, row, ETCD)):
                texts.append(f"**{column.text(figures)}**")
            else:
                texts.append(column.text(figures))
        return " / ".join(texts)
