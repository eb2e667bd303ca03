"""Tables, colours, progress bars and prompts on a terminal; plain text elsewhere, and with ``NO_COLOR``.

Rich is imported only where it is used, because importing it takes as long as a short command.
"""

import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from types import FrameType
from typing import IO, Any, Final, TextIO

import click

from twistedkv.cli.encoding import columns, displayed, padded
from twistedkv.cli.output import show
from twistedkv.gocompat.sizes import size_text

_GAP: Final = "  "
_BAR_WIDTH: Final = 40
# The room for "Comparing", "1,000,000 of 1,000,000 keys", and what the terminal prints for Ctrl-C.
_BESIDE_BAR: Final = 45


def is_rich(stream: TextIO | None = None) -> bool:
    """Whether to use colours and live displays on ``stream``, by default standard output."""
    return (stream or sys.stdout).isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


@contextmanager
def live(
    otherwise: Callable[[Iterable[str]], None], transient: bool = False
) -> Iterator[Callable[[Iterable[str]], None]]:
    """Provide a function that replaces the lines shown on the terminal, or ``otherwise`` if there is none.

    With ``transient``, the last lines disappear at the end.
    """
    if not is_rich():
        yield otherwise
        return
    from rich.live import Live
    from rich.text import Text

    with Live(auto_refresh=False, transient=transient) as display:
        yield lambda lines: display.update(Text.from_ansi(displayed("\n".join(lines))), refresh=True)


@contextmanager
def progress(what: str, unit: str = "", output: IO[Any] | None = None) -> Iterator[Callable[[int, int], None]]:
    """Show a progress bar on standard error, if that is a terminal.

    Provides a function that takes the amount done so far and the total, which is 0 if unknown.

    Args:
        unit: what is counted, such as "keys"; "" for bytes.
        output: where the data goes. The bar would cover it if that is a terminal, and is not shown.
    """
    if not is_rich(sys.stderr) or (output is not None and output.isatty()):
        yield lambda done, total: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    out = Console(stderr=True)
    bar = BarColumn(min(_BAR_WIDTH, max(4, out.width - _BESIDE_BAR)))
    left = [TimeRemainingColumn()] if out.width >= _BAR_WIDTH + _BESIDE_BAR else []
    with Progress(
        TextColumn("{task.description}"), bar, TextColumn("{task.fields[so_far]}"), *left, console=out, transient=True
    ) as shown:
        task = shown.add_task(what, total=None, so_far="")

        def amount(number: int) -> str:
            return f"{number:,}" if unit else size_text(number)

        def report(done: int, total: int) -> None:
            of_all = f" of {amount(total)}" if total else ""
            shown.update(task, completed=done, total=total or None, so_far=f"{amount(done)}{of_all} {unit}".rstrip())

        yield report


@contextmanager
def prompting(on_interrupt: Callable[[int, FrameType | None], Any] = signal.default_int_handler) -> Iterator[None]:
    """Let Ctrl-C end a prompt immediately, or call ``on_interrupt``, while the reactor runs."""
    before = signal.signal(signal.SIGINT, on_interrupt)
    try:
        # run_reactor() has received Ctrl-C, but cannot cancel the command while this blocks.
        if before is signal.SIG_DFL:
            raise KeyboardInterrupt
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def styled(text: str, **style: Any) -> str:
    """``text`` with colours, if the terminal has them; the arguments are those of :func:`click.style`."""
    return click.style(text, **style) if is_rich() else text


def show_table(
    titles: Sequence[str], rows: Sequence[Sequence[str]], value: object, numbers: Sequence[int] = ()
) -> None:
    """Print a table; see :func:`table_lines`. Without rows, print nothing. ``value`` is for the format "json"."""
    show(None, table_lines(titles, rows, numbers) if rows else [], value, table=(titles, rows))


def table_lines(titles: Sequence[str], rows: Sequence[Sequence[str]], numbers: Sequence[int] = ()) -> Iterator[str]:
    """The lines of a table. ``numbers`` are the indexes of right-aligned columns."""
    lines = [titles, *(list(map(displayed, row)) for row in rows)]
    widths = [max(map(columns, column)) for column in zip(*lines, strict=True)]
    if len(widths) - 1 not in numbers:
        widths[-1] = 0  # Do not pad the last column: spaces at the end of long lines would take much memory.
    for line in lines:
        cells = [
            padded(cell, width, ">" if at in numbers else "<")
            for at, (cell, width) in enumerate(zip(line, widths, strict=True))
        ]
        text = _GAP.join(cells).rstrip()
        yield styled(text, fg="cyan", bold=True) if line is titles else text
