"""Markdown for a terminal. This is a module of its own, because importing Rich takes as long as a short command."""

import re
from typing import Final

from rich.console import Console, ConsoleOptions, RenderResult
from rich.markdown import Markdown, TableElement
from rich.syntax import Syntax
from rich.table import Table

MAX_WIDTH: Final = 120

_CODE: Final = re.compile(r"^```(\w*)[^\n]*\n(.*?)^```$", re.DOTALL | re.MULTILINE)


class _FoldingTable(TableElement):
    """Breaks a word that is wider than its column. Rich would cut it off, even the name of an option or a metric."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for table in super().__rich_console__(console, options):
            if isinstance(table, Table):
                for column in table.columns:
                    column.overflow = "fold"
            yield table


class _Page(Markdown):
    elements = {**Markdown.elements, "table_open": _FoldingTable}


def formatted(text: str) -> str:
    """Markdown as coloured lines that fit the terminal. Code is neither indented nor wrapped, so it can be copied."""
    console, parts = Console(), []
    start = 0
    for code in _CODE.finditer(text):
        parts += [_prose(console, text[start : code.start()]), _code(console, code[1], code[2])]
        start = code.end()
    parts.append(_prose(console, text[start:]))
    return "\n".join(filter(None, parts))


def _prose(console: Console, text: str) -> str:
    if not text.strip():
        return ""
    with console.capture() as captured:
        console.print(_Page(text, hyperlinks=False), width=min(console.width, MAX_WIDTH))
    return captured.get()


def _code(console: Console, language: str, code: str) -> str:
    syntax = Syntax("", language or "text", theme="ansi_dark", background_color="default")
    with console.capture() as captured:
        console.print(syntax.highlight(code), soft_wrap=True, end="")
    return captured.get()
