"""Notices a prefix that lacks its final slash: ``shop`` also selects ``shop-eu/a``, where ``shop/`` was meant.

This module does not use Twisted, because ``tkv get`` and ``tkv del`` import it.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from unicodedata import category

from twistedkv.gocompat.words import quote
from twistedkv.pb.keys import prefix_end, prefix_range


def may_lack_slash(prefix: bytes) -> bool:
    """Whether a prefix ends with a letter or a digit, and not with a separator as ``shop/`` and ``shop:`` do."""
    # The category M has marks such as vowel signs.
    return bool(prefix) and category(prefix.decode(errors="replace")[-1])[0] in "LMN"


def slash_advice(prefix: bytes, example: bytes) -> str:
    """Say that a prefix selects more than its folder."""
    folder, key = quote(prefix + b"/"), quote(example)
    return f"The prefix {quote(prefix)} also selects keys such as {key}. For only that folder, write {folder}."


def sample_ranges(prefix: bytes) -> list[tuple[bytes, bytes]]:
    """The ranges of a prefix before, in and after its folder. Their first keys show any key outside the folder."""
    start, end = prefix_range(prefix + b"/")
    return [(prefix + b"\0", start), (start, end), (end, prefix_end(prefix))]


@dataclass(slots=True)
class PrefixOverlap:
    """Looks for a key that a prefix selects outside the folder of that name.

    A prefix such as ``job`` for ``job1`` and ``job2`` selects no folder at all, so it counts as intended.
    """

    prefix: bytes
    outside: bytes | None = None  # The first key that is not in the folder.
    _has_folders: bool = False

    def add(self, keys: Iterable[bytes]) -> None:
        """Note keys that start with the prefix."""
        if may_lack_slash(self.prefix):
            for key in keys:
                rest = key[len(self.prefix) :]
                self._has_folders |= b"/" in rest
                if self.outside is None and rest and not rest.startswith(b"/"):
                    self.outside = key

    @property
    def unintended(self) -> bytes | None:
        """A key that the user probably has not meant."""
        return self.outside if self._has_folders else None
