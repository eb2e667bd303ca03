"""The runs of two servers as Markdown tables, and as a chart."""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from html import escape
from operator import sub
from statistics import median_low
from typing import Any, Final

from bench.headline.tables import Column, Experiment, Table
from bench.report import markdown

_COLOURS: Final = ("#a9b0b2", "#2a8c82")  # of the baseline and the candidate
_WIDTH, _BARS_X, _LONGEST_BAR, _BAR_HEIGHT = 760, 250, 440, 12


@dataclass(frozen=True, slots=True)
class Ratio:
    """The ratios of several pairs of runs."""

    median: float
    lowest: float
    highest: float

    @classmethod
    def of(cls, baseline: Iterable[float], candidate: Iterable[float]) -> Ratio:
        """The candidate's figures as multiples of the baseline's figures with the same position."""
        ratios = [_quotient(ours, theirs) for theirs, ours in zip(baseline, candidate, strict=True)]
        return cls(median_low(ratios), min(ratios), max(ratios))

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.lowest:.2f} to {self.highest:.2f})"


def median_pair[T](baseline: Iterable[T], candidate: Iterable[T], figure: Callable[[T], float | None]) -> tuple[T, T]:
    """The two runs whose figures have the median ratio. Separate medians of both sides could have another quotient.

    If a figure of the baseline is 0, the pair has the median difference, because infinite ratios have no order.
    """
    pairs = list(zip(baseline, candidate, strict=True))
    compare = sub if any(figure(theirs) == 0 for theirs, _ in pairs) else _quotient

    def order(pair: tuple[T, T]) -> tuple[float, float]:
        theirs, ours = map(figure, pair)
        if theirs is None or ours is None:  # Only one server has the figure, so its median run is chosen.
            return theirs or 0, ours or 0
        return compare(ours, theirs), theirs

    return sorted(pairs, key=order)[(len(pairs) - 1) // 2]


def _quotient(ours: float, theirs: float) -> float:
    if not theirs:
        return math.inf if ours else 1.0
    return ours / theirs


@dataclass(slots=True)
class Pairs:
    """The results of one experiment. Two with the same position are from runs that followed each other."""

    baseline: list[Any] = field(default_factory=list)
    candidate: list[Any] = field(default_factory=list)

    def part(self, key: str) -> Pairs:
        """The results of one of the loads of each run."""
        return Pairs([run[key] for run in self.baseline], [run[key] for run in self.candidate])

    def ratio(self, column: Column) -> Ratio | None:
        """A figure of the candidate as a multiple of the baseline's; None if one of them lacks it."""
        theirs, ours = list(map(column.figure, self.baseline)), list(map(column.figure, self.candidate))
        return None if None in theirs + ours else Ratio.of(theirs, ours)

    def median(self, column: Column) -> tuple[Any, Any]:
        """The pair with the median ratio of a figure."""
        return median_pair(self.baseline, self.candidate, column.figure)


Results = Mapping[Experiment, Pairs]


def cell(column: Column, results: Iterable[Any]) -> str:
    """A figure of each result; a dash for one that lacks it."""
    figures = map(column.figure, results)
    return " / ".join("-" if figure is None else format(figure, column.style) for figure in figures)


def _lines(table: Table, results: Results) -> dict[str, Pairs]:
    """The results of each row, or of each part of each row, by title."""
    rows = {title: results[experiment] for title, experiment in table.rows.items()}
    return {f"{title}: {key}": pairs.part(key) for title, pairs in rows.items() for key in table.parts} or rows


def as_markdown(table: Table, results: Results) -> str:
    """Each row shows its median pair. A cell with two figures has the baseline's first."""
    rows = [[table.title, table.compared.title, "ratio", *(column.title for column in table.details)]]
    for title, pairs in _lines(table, results).items():
        shown = pairs.median(table.compared)
        details = [cell(column, shown) for column in table.details]
        rows.append([title, cell(table.compared, shown), str(pairs.ratio(table.compared) or "-"), *details])
    return markdown(list(zip(*rows, strict=True)))


def chart(tables: Sequence[Table], results: Results, names: Sequence[str], footer: str) -> str:
    """An SVG image with two bars for the median pair of each row. The bars of a table have the same scale.

    Args:
        names: of the baseline and the candidate.
    """
    parts, y = [], 14
    for number, (name, colour) in enumerate(zip(names, _COLOURS, strict=True)):
        parts.append(_bar(_BARS_X + 120 * number, y, 28, colour, name))
    y += _BAR_HEIGHT
    for table in tables:
        column, y = table.compared, y + 24
        parts.append(
            f'<text x="16" y="{y}"><tspan font-weight="bold">{escape(table.title)}:</tspan> {escape(column.title)} '
            f"({'higher' if column.is_higher_better else 'lower'} is better)</text>"
        )
        rows = {title: pairs.median(column) for title, pairs in _lines(table, results).items()}
        highest = max(column.figure(result) or 0 for pair in rows.values() for result in pair) or 1
        for title, pair in rows.items():
            y += 8
            parts.append(f'<text x="{_BARS_X - 10}" y="{y + _BAR_HEIGHT + 4}" text-anchor="end">{escape(title)}</text>')
            for result, colour in zip(pair, _COLOURS, strict=True):
                length = _LONGEST_BAR * (column.figure(result) or 0) / highest
                parts.append(_bar(_BARS_X, y, length, colour, cell(column, [result])))
                y += _BAR_HEIGHT
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{y + 40}" font-family="sans-serif" '
            'font-size="13" fill="#1c2526">',
            '<rect width="100%" height="100%" fill="white"/>',
            *parts,
            f'<text x="16" y="{y + 28}" font-size="11">{escape(footer)}</text>',
            "</svg>\n",
        ]
    )


def _bar(x: int, y: int, length: float, colour: str, label: str) -> str:
    return (
        f'<rect x="{x}" y="{y}" width="{length:.0f}" height="{_BAR_HEIGHT - 1}" fill="{colour}"/>'
        f'<text x="{x + length + 5:.0f}" y="{y + _BAR_HEIGHT - 2}" font-size="11">{escape(label)}</text>'
    )
