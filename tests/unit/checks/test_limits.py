"""The figures in docs/limits.md are those of the code.

The page lists only limits that users hit. Name the constant after each figure in a column "Limit"::

    | Pending writes | 128 MiB<!-- server.core.proposals.MAX_WAITING_BYTES --> | `too many requests` |

For the default of a dataclass, name the class and the field. A figure in the text can name its constant, too.
"""

import re
from dataclasses import is_dataclass
from functools import partial
from itertools import count
from pkgutil import resolve_name
from typing import Final

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.cgroup import FakeCgroup
from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.storage.mvcc.chunks import INDEXED_KEY_BYTES

_PAGE: Final = (ROOT / "docs" / "limits.md").read_text()
_TABLE: Final = re.compile(r"^\|[^|]*\| Limit \|.*\n((?:\|.*\n)+)", re.MULTILINE)
_LIMIT_CELL: Final = re.compile(r"^\|[^|]*\|([^|]*)\|", re.MULTILINE)
_FIGURE: Final = re.compile(
    r"(?P<number>\d+(?:,\d{3})*(?:\.\d+)?)(?: (?P<unit>[KMG]iB|hours|minutes))?(?:<!-- (?P<name>[\w.]+) -->)?"
)
_UNITS: Final = {None: 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "hours": 3600, "minutes": 60}


def _figures() -> list[re.Match[str]]:
    """The figures in the column "Limit" of all tables."""
    cells = _LIMIT_CELL.findall("".join(_TABLE.findall(_PAGE)))
    return [figure for cell in cells for figure in _FIGURE.finditer(cell)]


def _value_of(name: str) -> object:
    owner_name, _, attribute = name.rpartition(".")
    owner = resolve_name(f"twistedkv.{owner_name}")
    return getattr(owner() if is_dataclass(owner) else owner, attribute)


class LimitsPageTests(SynchronousTestCase):
    def test_each_figure_names_its_constant(self) -> None:
        """Each figure names its constant, because nothing else would keep the figure true."""
        self.assertGreater(len(_figures()), 20)
        self.assertEqual([figure.string for figure in _figures() if not figure["name"]], [])

    def test_figures_equal_their_constants(self) -> None:
        """A limit that is changed, renamed or removed must be changed in the manual, too."""
        wrong = []
        for figure in _FIGURE.finditer(_PAGE):
            documented = float(figure["number"].replace(",", "")) * _UNITS[figure["unit"]]
            if figure["name"] and documented != _value_of(figure["name"]):
                wrong.append(f"{figure[0]} is {_value_of(figure['name'])}")
        self.assertEqual(wrong, [])

    def test_examples_of_memory_limits(self) -> None:
        """The table for three memory limits has the sizes that a member calculates."""
        accounts = [MemoryAccount(FakeCgroup(mib << 20).limit) for mib in (256, 512, 2048)]

        def million_keys(account, *, is_alone):
            return round(account.data_room_bytes(is_alone=is_alone) / (INDEXED_KEY_BYTES + 50) / 1e6, 1)

        def thousand_watches(account):
            return next(n for n in count(1) if not account.admits(Part.WATCHES, (n + 1) * 1000 * (1024 + 25)))

        rows = {
            "Millions of keys": partial(million_keys, is_alone=True),
            "In a cluster": partial(million_keys, is_alone=False),
            "Thousands of watches": thousand_watches,
            "Value cache": lambda account: account.limit.cache_bytes(0) >> 20,
            "Previous values": lambda account: account.limit.max_read_bytes >> 20,
        }
        lines = _PAGE.split("### Memory limits")[1].splitlines()
        for name, size_under in rows.items():
            row = next(line for line in lines if line.startswith(f"| {name}"))
            self.assertEqual(
                [float(cell.replace(",", "")) for cell in row.split("|")[2:5]],
                [size_under(each) for each in accounts],
                name,
            )
