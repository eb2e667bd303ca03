"""What several references need to write Markdown."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

_CODE_OR_OPTION: Final = re.compile(r"(`[^`]*`)|(?<![\w-])(--?[a-z][\w-]*(?:=[\w./-]*\w)?)|([\\*<\[$]|(?<!\w)_)")


def from_plain(text: str) -> str:
    """Plain text on one line, in which options are set as code, and Markdown's own characters are escaped."""

    def replace(found: re.Match[str]) -> str:
        code, option, special = found.groups()
        if special:
            return {"<": "&lt;", "$": "&#36;"}.get(special, f"\\{special}")
        return code or f"`{option}`"

    return _CODE_OR_OPTION.sub(replace, " ".join(text.split()))


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """The lines of a table, and an empty line."""
    for cells in (head, ["---"] * len(head), *rows):
        yield f"| {' | '.join(cells)} |"
    yield ""
