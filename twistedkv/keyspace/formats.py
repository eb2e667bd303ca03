"""Names the formats that ``import`` does not read, so that the error can say what to do with such a file."""

import re
from dataclasses import dataclass
from typing import Final

from twistedkv.keyspace.parsing import RecordError

_CONVERT: Final = "convert it to JSON, YAML, TOML, INI or lines of NAME=value"
_RESTORE: Final = "restore it with `tkv snapshot restore`, start a member on the result, and run `tkv export` there"


@dataclass(frozen=True, slots=True)
class _Foreign:
    """A file format that ``import`` does not read.

    Attributes:
        start: matches the beginning of such a file.
    """

    name: str
    advice: str
    start: bytes
    suffixes: tuple[str, ...] = ()

    def refusal(self) -> RecordError:
        return RecordError(f"the file is {self.name}, which import does not read; {self.advice}")


# No file that can be imported begins like one of these.
_CERTAIN: Final = (
    _Foreign("compressed with gzip", "unpack it with gunzip, or use `tkv snapshot restore` for a backup", rb"\x1f\x8b"),
    _Foreign("compressed with bzip2", "unpack it with bunzip2", rb"BZh\d1AY&SY"),
    _Foreign("compressed with xz", "unpack it with unxz", rb"\xfd7zXZ"),
    _Foreign("compressed with zstd", "unpack it with unzstd", rb"\x28\xb5\x2f\xfd"),
    _Foreign("a ZIP archive or a spreadsheet", f"unpack it, or {_CONVERT}", rb"PK\x03\x04"),
    _Foreign("a tar archive", "unpack it", rb"(?s).{257}ustar[\0 ]{1,2}\0?[\0\d]"),
    _Foreign("a snapshot of etcd", _RESTORE, rb"(?s).{16}\xed\xda\x0c\xed"),
    _Foreign("a snapshot or another SQLite database", _RESTORE, rb"SQLite format 3\0"),
    _Foreign("an encrypted snapshot", _RESTORE, rb"twistedkv encrypted \d+\n"),
    _Foreign("binary data", f"if it is a snapshot or a backup, {_RESTORE}", rb"[^\0]*\0"),
    _Foreign("XML or HTML", _CONVERT, rb"\s*<(\?xml|!--|!(?i:doctype)|[A-Za-z][\w:.-]*(/?>(?!:)|\s))", (".xml",)),
)
# Simple files of these formats are also valid as YAML or .env.
_LIKELY: Final = (
    _Foreign(
        "HCL",
        _CONVERT,
        rb'(?ms).*?^[\w-]+([ \t]+"[^"\n]*")*[ \t]*(=[ \t]*)?\{[ \t\r]*$',
        (".hcl", ".tf", ".tfvars", ".nomad"),
    ),
    _Foreign(
        "CSV",
        'convert it to JSON records such as {"key": "a", "value": "1"}',
        rb"[^\n:=#]+([,;\t])[^\n:=]*\n[^\n]*\1",
        (".csv", ".tsv"),
    ),
)


def refuse_foreign(head: bytes, suffix: str) -> None:
    """Refuse a file by its first bytes, or by the suffix of its name.

    Raises:
        RecordError: it has another format.
    """
    _refuse(_CERTAIN, head, suffix)


def explain_failure(head: bytes, suffix: str) -> None:
    """Like :func:`refuse_foreign`, for a file that could not be parsed."""
    _refuse(_LIKELY, head, suffix)


def _refuse(formats: tuple[_Foreign, ...], head: bytes, suffix: str) -> None:
    for candidate in formats:
        if suffix in candidate.suffixes or re.match(candidate.start, head):
            raise candidate.refusal() from None
