"""Merges the files of an import. Mappings merge, and a later list or value replaces an earlier one as a whole."""

from collections.abc import Iterable
from typing import NamedTuple

from twistedkv.pb.kv_pb2 import KeyValue


class FileEntry(NamedTuple):
    """A key of a file, and its place in the file's structure."""

    record: KeyValue
    # The name of the outermost list that contains the key, or else the key. It is empty for a record of an export,
    # which replaces only the same key, because a store can have both "a" and "a/b".
    whole: bytes = b""
    is_empty_mapping: bool = False
    flags: int = 0  # Consul's flags.


def merge_layers(layers: Iterable[Iterable[FileEntry]]) -> list[FileEntry]:
    """The entries that no later layer replaces."""
    merged: list[FileEntry] = []
    for layer in layers:
        filled = {name for entry in merged for name in parent_names(entry.whole or entry.record.key)}
        later = [entry for entry in layer if not (entry.is_empty_mapping and entry.whole in filled)]
        keys = {entry.record.key for entry in later}
        wholes = {entry.whole for entry in later if entry.whole}
        mappings = {name for whole in wholes for name in parent_names(whole)}
        merged = [
            entry
            for entry in merged
            if entry.record.key not in keys
            and entry.whole not in mappings
            and wholes.isdisjoint([entry.record.key, *parent_names(entry.record.key)])
        ] + later
    return merged


def parent_names(key: bytes) -> list[bytes]:
    """The names of the folders above a key, without their final slashes."""
    return [key[:end] for end in range(1, len(key)) if key.startswith(b"/", end)]
