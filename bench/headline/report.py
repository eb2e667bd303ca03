"""The runs of two servers as a Markdown table, and as a chart."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from html import escape
from statistics import median_low
from typing import TypeVar

from bench.headline.runs import Row, Run
from bench.report import markdown

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Ratio:
    """The ratios of several pairs of runs."""

    median: float
    lowest: float
    highest: float

    @classmethod
    def of(cls, baseline: Iterable[float], candidate: Iterable[float]) -> Ratio:
        """The candidate's figures as multiples of the baseline's figures with the same position."""
        ratios = [ours / theirs for theirs, ours in zip(baseline, candidate, strict=True)]
        return cls(median_low(ratios), min(ratios), max(ratios))

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.lowest:.2f} to {self.highest:.2f})"


def median_pair(baseline: Iterable[T], candidate: Iterable[T], figure: Callable[[T], float]) -> tuple[T, T]:
    """The two runs whose figures have the median ratio. Separate medians of both sides could have another quotient."""
    pairs = sorted(zip(baseline, candidate, strict=True), key=lambda pair: figure(pair[1]) / figure(pair[0]))
    return pairs[(len(pairs) - 1) // 2]


@dataclass(slots=True)
class Pairs:
    """The runs of one row. Two runs with the same position followed each other."""

    row: Row
    baseline: list[Run] = field(default_factory=list)
    candidate: list[Run] = field(default_factory=list)

    @property
    def title(self) -> str:
        """The load and its generator."""
        members = f", {self.row.members} members" if self.row.members > 1 else ""
        return f"{self.row.generator.name}{members}: {self.row.load.title}"

    def ratio(self, figure: Callable[[Run], float]) -> Ratio:
        """A figure of the candidate as a multiple of the baseline's."""
        return Ratio.of(map(figure, self.baseline), map(figure, self.candidate))

    def figures(self, figure: Callable[[Run], float | None], style: str) -> str:
        """A figure of both runs in the pair with the median ratio of rates; a dash if the generator lacks it."""
        values = [figure(run) for run in median_pair(self.baseline, self.candidate, _rate)]
        return "-" if None in values else " / ".join(format(value, style) for value in values)


def table(results: Sequence[Pairs]) -> str:
    """A cell with two figures has the baseline's first."""
    return markdown(
        [
            ["load", *(pairs.title for pairs in results)],
            ["per second", *(pairs.figures(_rate, ",.0f") for pairs in results)],
            ["ratio of rates", *(str(pairs.ratio(_rate)) for pairs in results)],
            ["CPU µs", *(pairs.figures(lambda run: run.cpu_us, ",.0f") for pairs in results)],
            ["p99 ms", *(pairs.figures(lambda run: run.p99_ms, ".1f") for pairs in results)],
            ["generator", *(pairs.figures(lambda run: run.generator_share, ".0%") for pairs in results)],
        ]
    )


def chart(results: Sequence[Pairs], baseline: str, candidate: str, subtitle: str) -> str:
    """An SVG image with a bar for the median ratio of each row, and a line from the lowest to the highest."""
    ratios = {pairs.title: pairs.ratio(_rate) for pairs in results}
    width, left, top, row = 860, 380, 84, 22
    bottom = top + row * len(ratios)
    unit = (width - left - 16) / math.ceil(max(ratio.highest for ratio in ratios.values()))
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{bottom + 16}" font-family="sans-serif" '
        'font-size="13" fill="#1c2526">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="16" y="26" font-size="16">Rate of {candidate} as a multiple of the rate of {baseline}: '
        "median, lowest and highest</text>",
        f'<text x="16" y="46">{escape(subtitle)}</text>',
    ]
    for number, (title, ratio) in enumerate(ratios.items()):
        y, colour = top + number * row, "#5eb5ab" if ratio.median >= 1 else "#e0a060"
        lowest, highest = left + ratio.lowest * unit, left + ratio.highest * unit
        parts += [
            f'<text x="{left - 10}" y="{y + 15}" text-anchor="end">{escape(title)}</text>',
            f'<rect x="{left}" y="{y + 3}" width="{ratio.median * unit:.0f}" height="{row - 6}" fill="{colour}"/>',
            f'<path d="M{lowest:.0f} {y + 7}v8m0 -4H{highest:.0f}m0 -4v8" stroke="#1c2526" fill="none"/>',
            f'<text x="{left + 6}" y="{y + 15}">{ratio.median:.2f}</text>',
        ]
    parts += [
        f'<path d="M{left + unit:.0f} {top - 6}V{bottom + 4}" stroke="#1c2526" stroke-dasharray="4 3"/>',
        f'<text x="{left + unit:.0f}" y="{top - 12}" text-anchor="middle">{baseline} = 1</text>',
    ]
    return "\n".join([*parts, "</svg>\n"])


def _rate(run: Run) -> float:
    return run.rate
