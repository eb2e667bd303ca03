"""Warnings about a prefix that lacks its final slash. They go to standard error, so the output stays etcdctl's."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

import click

from twistedkv.cli.encoding import as_utf_8
from twistedkv.cli.output import quoted
from twistedkv.client import methods
from twistedkv.client.transport.retry import is_outage
from twistedkv.errors import KVError
from twistedkv.keyspace.prefixes import PrefixOverlap, may_lack_slash, sample_ranges, slash_advice
from twistedkv.pb import rpc_pb2 as pb

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel


def warn_of_later_keys(prefix: bytes) -> None:
    """Warn about a prefix that will also apply to keys that do not exist yet."""
    if may_lack_slash(prefix):
        click.echo(f"Warning: {slash_advice(as_utf_8(prefix))}", err=True)


def warn_of_overlap(overlap: PrefixOverlap) -> None:
    """Warn if the prefix has selected a key that is probably not meant."""
    if overlap.unintended is not None:
        click.echo(f"Warning: {slash_advice(as_utf_8(overlap.prefix), as_utf_8(overlap.unintended))}", err=True)


def warn_of_joined_names(old: bytes, new: bytes) -> None:
    """Warn if replacing the prefix ``old`` by ``new`` leaves no separator before the rest of a name."""
    if may_lack_slash(new) and not may_lack_slash(old):
        old, new = as_utf_8(old), as_utf_8(new)
        change = f"{quoted(old + b'db/host')} becomes {quoted(new + b'db/host')}"
        click.echo(f"Warning: A key such as {change}. For a folder, write {quoted(new + b'/')}.", err=True)


async def check_prefix(
    channel: Channel, prefix: bytes, revisions: Iterable[int] = (0,), others: Iterable[bytes] = ()
) -> None:
    """Warn if the prefix selects a key that is probably not meant, at one of these revisions; 0 is the current one.

    Args:
        others: further keys with the prefix, which the cluster need not have.

    Raises:
        KVError: the cluster does not answer. A refusal is ignored, because the user may only be allowed to write.
    """
    if not may_lack_slash(prefix):
        return
    overlap = PrefixOverlap(prefix)
    overlap.add(others)
    try:
        for revision in revisions:
            for start, end in sample_ranges(prefix):
                request = pb.RangeRequest(key=start, range_end=end, revision=revision, limit=1, keys_only=True)
                overlap.add(pair.key for pair in (await channel.unary(methods.RANGE, request)).kvs)
    except KVError as error:
        if is_outage(error):
            raise
    warn_of_overlap(overlap)
