"""A prefix that lacks its final slash. A read warns of it, and a change refuses it without ``--partial-name``."""

from collections.abc import Iterable, Sequence
from contextlib import aclosing
from itertools import product
from typing import TYPE_CHECKING

import click

from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.output import quoted
from twistedkv.client import methods
from twistedkv.errors import PermissionDeniedError
from twistedkv.keyspace.prefixes import PrefixOverlap, may_lack_slash, sample_ranges, slash_advice
from twistedkv.pb import rpc_pb2 as pb

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel


def warn_of_overlap(overlap: PrefixOverlap) -> None:
    """Warn if the prefix has selected a key that is probably not meant."""
    if overlap.unintended is not None:
        click.echo(f"Warning: {slash_advice(overlap.prefix, overlap.unintended)}", err=True)


def refuse_partial_name(prefix: bytes, example: bytes | None = None) -> None:
    """Refuse a prefix that selects ``example`` outside its folder, or may select such a key later."""
    if may_lack_slash(prefix):
        text = f"the prefix {quoted(prefix)} also selects keys such as {quoted(example or prefix + b'-old/a')}"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS, _advice(prefix))


def refuse_joined_names(old: bytes, new: bytes, rest: bytes = b"db/host") -> None:
    """Refuse to replace the prefix ``old`` by ``new`` if that leaves no separator before the ``rest`` of a key."""
    if rest[:1] not in b"/" and may_lack_slash(new) and not may_lack_slash(old):
        text = f"a key such as {quoted(old + rest)} would become {quoted(new + rest)}"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS, _advice(new))


async def refuse_other_folders(
    channel: Channel, prefix: bytes, revisions: Sequence[int] = (0,), others: Iterable[bytes] = ()
) -> None:
    """Refuse a prefix that selects a key outside its folder, in the cluster or among the keys ``others``."""
    from twistedkv.client.kv.rangereader import RangeReader  # imports Twisted

    try:
        overlap = await find_overlap(channel, prefix, revisions)
        for revision in revisions if overlap.outside else ():  # The sample may have missed the only folder.
            async with aclosing(RangeReader(channel, prefix, revision, keys_only=True).pages()) as pages:
                while overlap.unintended is None and (page := await anext(pages, None)):
                    overlap.add(pair.key for pair in page)
    except PermissionDeniedError as error:  # The user may be allowed to delete keys that it cannot read.
        raise CommandError(error.text, hint=f"you may not read all keys with this prefix; {_advice(prefix)}") from None
    overlap.add(others)
    if overlap.unintended is not None:
        refuse_partial_name(prefix, overlap.unintended)


async def find_overlap(channel: Channel, prefix: bytes, revisions: Iterable[int]) -> PrefixOverlap:
    """Sample the keys of a prefix at these revisions; 0 is the current one."""
    overlap = PrefixOverlap(prefix)
    if may_lack_slash(prefix):
        for revision, (start, end) in product(revisions, sample_ranges(prefix)):
            request = pb.RangeRequest(key=start, range_end=end, revision=revision, limit=1, keys_only=True)
            overlap.add(pair.key for pair in (await channel.unary(methods.RANGE, request)).kvs)
    return overlap


def _advice(prefix: bytes) -> str:
    return f"for the folder, write {quoted(prefix + b'/')}; to use the prefix as it is, add --partial-name"
