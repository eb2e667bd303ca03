"""``make-mirror``: copies keys, and all later changes, to another cluster."""

from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, aclosing
from dataclasses import dataclass, field, replace
from typing import Any, Final

import click
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.task import deferLater

from twistedkv.cli.arguments import exact_arguments, partial_name_option
from twistedkv.cli.command import Command, current_settings, prepare_long_run
from twistedkv.cli.encoding import key_bytes, readable
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.scan import RangeScan
from twistedkv.cli.kv.prefixes import refuse_joined_names, refuse_partial_name
from twistedkv.cli.options import ANY_PATH
from twistedkv.cli.output import write_lines
from twistedkv.cli.session import open_channel, run_connected
from twistedkv.cli.terminal import progress
from twistedkv.client import methods
from twistedkv.client.concurrency.basemirror import BaseMirror
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.txn import split_into_txns
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_temporary
from twistedkv.errors import CompactedError, FutureRevisionError, KVError, PermissionDeniedError
from twistedkv.keyspace.comparing import contents, read_keys, side_by_side
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.scheduling.deferreds import first_of
from twistedkv.scheduling.periodic import PeriodicCall

_REPORT_INTERVAL_S: Final = 30.0
_PAUSE_S: Final = 1.0  # The pause between checks of the destination, and between attempts to reach it.
_LATE_WRITE_S: Final = 3600.0  # How long a write that has got no answer may still be applied.
_MAX_DELETIONS: Final = 100_000  # So many deletions are remembered, in case a restore of the destination undoes them.
_OVERLAP: Final = "the destination is in the same cluster as the source, and the mirror would change the source's keys"
_OVERLAP_HINT: Final = (
    "use prefixes of which neither starts with the other, as in --prefix app/ --dest-prefix copy/app/"
)
_NO_LEASES: Final = (
    "Warning: keys such as {key} are copied without their lease. If the mirror stops, they never expire."
)

type _Changes = Mapping[bytes, KeyValue | None]  # The pair at the source, or None, for each key without its prefix.


@click.command("make-mirror", cls=Command, example="make-mirror --prefix config/ https://10.1.0.1:2379")
@exact_arguments("DESTINATION", "make-mirror takes one destination argument")
@click.option("--prefix", default="", help="Mirror only keys that start with this prefix.")
@partial_name_option
@click.option("--rev", "revision", type=int, default=0, metavar="REVISION", help="Start at this revision.")
@click.option("--prune", is_flag=True, help="Delete the keys with the destination's prefix that the source lacks.")
@click.option("--max-txn-ops", type=click.IntRange(1), default=128, show_default=True, help="Changes per transaction.")
@click.option("--dest-prefix", default="", metavar="PREFIX", help="Replace --prefix with this prefix.")
@click.option("--no-dest-prefix", is_flag=True, help="Remove --prefix from the keys.")
@click.option("--dest-cacert", default="", metavar="FILE", type=ANY_PATH, help="Like --cacert, for the destination.")
@click.option("--dest-cert", default="", metavar="FILE", type=ANY_PATH, help="Like --cert, for the destination.")
@click.option("--dest-key", default="", metavar="FILE", type=ANY_PATH, help="Like --key, for the destination.")
@click.option(
    "--dest-insecure-transport/--no-dest-insecure-transport",
    default=True,
    help="Like --insecure-transport, for the destination.",
)
@click.option("--dest-user", default="", metavar="NAME[:PASSWORD]", help="Like --user, for the destination.")
@click.option("--dest-password", default=None, metavar="TEXT", help="Like --password, for the destination.")
def make_mirror(
    address: str,
    prefix: str,
    partial_name: bool,
    revision: int,
    prune: bool,
    max_txn_ops: int,
    dest_prefix: str,
    no_dest_prefix: bool,
    **destination: Any,
) -> None:
    """Mirror keys to another cluster until you press Ctrl-C.

    Copies all keys to DESTINATION, and then each change. With --rev, copies only the changes from that revision on.
    Prints the number of copied changes every 30 seconds. Without --prune, other keys at the destination are kept.

    The mirror waits while either cluster is unavailable. Afterwards it compares the two, and repairs the copy.

    Leases are not copied, as with etcdctl. A key that expires is deleted at the destination only while the mirror is
    running.
    """
    if dest_prefix and no_dest_prefix:
        text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
    if prune and revision:
        raise CommandError("--prune needs a copy of all keys; leave out --rev or --prune", ExitStatus.BAD_ARGUMENTS)
    new_prefix = "" if no_dest_prefix else dest_prefix or prefix
    if not partial_name:
        refuse_partial_name(key_bytes(prefix))
        if prune:
            refuse_partial_name(key_bytes(new_prefix))
        elif prefix.endswith("/"):
            refuse_joined_names(key_bytes(prefix), key_bytes(new_prefix))

    async def work(source: Channel) -> None:
        settings = replace(
            current_settings(),
            endpoints=(address,),
            auto_sync=bool(current_settings().auto_sync),  # As always when endpoints are given, this is off by default.
            **{name.removeprefix("dest_"): value for name, value in destination.items()},
        )
        async with open_channel(settings, source.reactor) as copy:
            await copy.unary(methods.STATUS, pb.StatusRequest())  # Fail immediately if the address is wrong.
            target = _Destination(copy, key_bytes(new_prefix), max_txn_ops)
            copier = _PrefixCopier(source, key_bytes(prefix), target, since=max(revision, 0), prunes=prune)
            with PeriodicCall(source.reactor, _REPORT_INTERVAL_S, lambda: write_lines([str(copier.copied)])):
                await copier.run()

    prepare_long_run(draws=True)
    run_connected(work)


@dataclass(slots=True)
class _Destination:
    """The prefix to which a mirror writes. Its methods take keys without the prefix."""

    channel: Channel
    prefix: bytes
    max_txn_ops: int
    may_read: bool = True
    is_replaced: bool = False  # Whether a response has shown that the cluster was rebuilt or restored.
    header: pb.ResponseHeader = field(default_factory=pb.ResponseHeader)  # That of the latest response.
    # The keys of writes that have got no answer, with their latest state. Such a write may be applied after later ones.
    _doubted: dict[bytes, KeyValue | None] = field(default_factory=dict)
    _doubted_until_s: float = 0.0
    _has_other_writes: bool = False  # Whether there is a new revision that no response accounts for.

    async def write(self, changes: _Changes) -> None:
        """Write in one transaction, if the changes fit. Waits while the cluster is unavailable."""
        self._doubted |= {key: pair for key, pair in changes.items() if key in self._doubted}
        operations = (self._operation(key, pair) for key, pair in changes.items())
        max_bytes = self.channel.limits.request_bytes
        for group in split_into_txns(operations, pb.RequestOp.ByteSize, self.max_txn_ops, max_bytes):
            await self._send(group, changes)

    async def check(self) -> None:
        """Update ``is_replaced``, and correct what a late write has changed."""
        # This needs no permission. etcd would answer an empty transaction from a member that may lag.
        await self._send([pb.RequestOp(request_txn=pb.TxnRequest())], {})
        if self.channel.reactor.seconds() > self._doubted_until_s:
            self._doubted.clear()
        is_due, self._has_other_writes = self._has_other_writes, False
        if is_due and (wrong := self._doubted.copy()):
            if self.may_read:
                found = await read_keys(self.channel, (self.prefix + key for key in wrong))
                wrong = {key: pair for key, pair in wrong.items() if not _is_copy(found.get(self.prefix + key), pair)}
            await self.write(wrong)

    async def _send(self, operations: Sequence[pb.RequestOp], changes: _Changes) -> None:
        is_reported = False
        while True:
            try:
                response = await self.channel.unary(methods.TXN, pb.TxnRequest(success=operations))
                break
            except KVError as error:
                if not is_temporary(error):
                    raise
                if not is_reported:
                    click.echo(f"Waiting for the destination: {error.text}", err=True)
                    is_reported = True
                if changes:
                    self._doubted |= changes
                    self._doubted_until_s = self.channel.reactor.seconds() + _LATE_WRITE_S
                await deferLater(self.channel.reactor, _PAUSE_S)
        before, self.header = self.header, response.header
        has_written = any(
            each.HasField("response_put") or each.response_delete_range.deleted for each in response.responses
        )
        self.is_replaced |= _is_other_history(before, self.header)
        self._has_other_writes |= self.header.revision != before.revision + has_written

    def _operation(self, key: bytes, pair: KeyValue | None) -> pb.RequestOp:
        if pair is None:
            return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=self.prefix + key))
        return pb.RequestOp(request_put=pb.PutRequest(key=self.prefix + key, value=pair.value))


class _PrefixCopier(BaseMirror):
    """A mirror whose copy is at a :class:`_Destination`.

    A cluster that was restored may have the same ID as before, and a higher revision. So each lost connection to either
    cluster ends the attempt, and the next one compares the two.

    Args:
        since: copy only the changes from this revision on; 0 for all keys.
        prunes: also delete keys that the source has never had.

    Attributes:
        copied: the number of keys at the start, and of the changes since then.
    """

    def __init__(self, source: Channel, prefix: bytes, destination: _Destination, since: int, prunes: bool) -> None:
        super().__init__(source, prefix)
        self._destination = destination
        self._since = since
        self._prunes = prunes
        self._header = pb.ResponseHeader()  # That of the source when the attempt began.
        self._keys: set[bytes] = set()  # The keys of the source. A compaction hides which of them were deleted.
        self._deletions: deque[tuple[bytes, int]] = deque(maxlen=_MAX_DELETIONS)  # With the destination's revision.
        self._turn = DeferredLock()  # A check of the destination must not overlap with a write.
        self._overlaps = False  # Whether the source is inside the destination.
        self._has_warned = False  # Whether the warning that leases are not copied has been printed.
        self.copied = 0

    async def run(self) -> None:
        """Copy until this is cancelled, or raise the reason why the copy cannot be kept."""
        async with self:
            await self._until(lambda: False)

    async def _attempt(self) -> None:
        with ExitStack() as stack:
            losses = []
            for channel in (self._channel, self._destination.channel):
                stream = await channel.stream(methods.WATCH)  # Without a request, it only ends with its connection.
                stack.callback(stream.cancel)
                losses.append(Deferred.fromCoroutine(stream.__anext__()).addErrback(lambda _: None))
            await self._check_clusters()
            if self._since and (not self._begun or self._header.revision < self._since):
                scan = RangeScan(self._channel, self._prefix, min(self._since, self._header.revision), keys_only=True)
                self._keys = {key async for key, _ in contents(scan)}
                self.revision = max(self._since - 1, 1)
            else:
                try:
                    await self._compare(self.revision)
                except CompactedError:
                    await self._compare(0)
            await first_of(Deferred.fromCoroutine(self._follow()), Deferred.fromCoroutine(self._supervise(losses)))

    async def _clean_up(self) -> None:
        """The copy stays."""

    def _ends_with(self, error: KVError) -> bool:
        if not (
            self._header.revision and (is_temporary(error) or isinstance(error, CompactedError | FutureRevisionError))
        ):
            return True
        if self._last_error is None:
            click.echo(f"Trying again: {error.text}", err=True)
        return False

    async def _check_clusters(self) -> None:
        """Raise CommandError if the mirror must not write to the destination."""
        destination = self._destination
        header = await _header_of(self._channel, self._prefix)
        has_lost_changes = self.revision >= self._since and self.revision > header.revision
        if has_lost_changes or _is_other_history(self._header, header):
            hint = "the destination may have the only copy of some keys; check it, and then run make-mirror again"
            raise CommandError("the source was rebuilt or restored", hint=hint)
        self._header = header
        await destination.check()
        if self._since and destination.is_replaced:
            raise CommandError("the destination was rebuilt or restored", hint="run make-mirror without --rev")
        destination.is_replaced = False
        is_inside = destination.prefix.startswith(self._prefix)
        if (is_inside or self._prefix.startswith(destination.prefix)) and await self._is_one_cluster():
            self._overlaps = True
            if is_inside or self._prunes:
                raise CommandError(_OVERLAP, ExitStatus.BAD_ARGUMENTS, hint=_OVERLAP_HINT)
        try:
            await _header_of(destination.channel, destination.prefix)
            destination.may_read = True
        except PermissionDeniedError:
            if self._prunes:
                raise
            destination.may_read = False

    async def _is_one_cluster(self) -> bool:
        """Whether the source sees a lease of the destination. Separate clusters can have the same ID."""
        if self._header.cluster_id != self._destination.header.cluster_id:
            return False
        channel, lease = self._destination.channel, self._channel.random.randrange(1, 1 << 63)
        await channel.unary(methods.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=60))
        await _header_of(self._channel, self._prefix)  # The source's member has now applied the grant.
        found = await self._channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease))
        await channel.unary(methods.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease))
        return found.TTL >= 0

    async def _compare(self, revision: int) -> None:
        """Make the copy equal to the source at a revision; 0 is the latest."""
        destination, source = self._destination, RangeReader(self._channel, self._prefix, revision)
        copy = RangeReader(destination.channel, destination.prefix) if destination.may_read else None
        deleted_at, gone, others, compared = dict(self._deletions), self._keys.copy(), 0, 0
        if copy is None:
            gone |= {key for key, at in deleted_at.items() if at > destination.header.revision}
        changes: dict[bytes, KeyValue | None] = {}
        with progress("Copying", "keys") as report:
            async with aclosing(side_by_side(source, copy)) as keys:
                async for each in keys:
                    if each.left is not None:
                        gone.discard(each.key)
                        self._keys.add(each.key)
                        compared += 1
                        if each.left.mod_revision >= self._since and not _is_copy(each.right, each.left):
                            changes[each.key] = each.left
                        elif not self._begun:
                            self.copied += 1
                    elif self._prunes or (each.right and each.right.mod_revision < deleted_at.get(each.key, 0)):
                        changes[each.key] = None
                    elif each.key not in gone:
                        others += 1
                    if len(changes) >= destination.max_txn_ops:
                        await self._write(changes)
                        changes = {}
                        report(compared, source.count)
        await self._write(changes | dict.fromkeys(gone))
        self.revision = source.revision
        if others:
            click.echo(f"Keys at the destination that the source lacks: {others}; --prune deletes them", err=True)

    async def _supervise(self, losses: Sequence[Deferred[Any]]) -> None:
        """Check the destination, and end the watch when the clusters must be compared again."""
        while True:
            await deferLater(self._channel.reactor, _PAUSE_S)
            async with self._turn:
                await self._destination.check()
            if self._watcher is not None and (self._destination.is_replaced or any(loss.called for loss in losses)):
                self._watcher.cancel()
                return

    async def _apply(self, events: list[Event]) -> None:
        changes = {event.kv.key[len(self._prefix) :]: event.kv if event.type == Event.PUT else None for event in events}
        async with self._turn:
            await self._write(changes)
        self.revision = events[0].kv.mod_revision

    async def _write(self, changes: _Changes) -> None:
        destination = self._destination
        if self._overlaps and any((destination.prefix + key).startswith(self._prefix) for key in changes):
            raise CommandError(_OVERLAP, ExitStatus.BAD_ARGUMENTS, hint=_OVERLAP_HINT)
        await destination.write(changes)
        self.copied += len(changes)
        for key, pair in changes.items():
            if pair is None:
                self._keys.discard(key)
                self._deletions.append((key, destination.header.revision))
            else:
                self._keys.add(key)
                if pair.lease and not self._has_warned:
                    self._has_warned = True
                    click.echo(_NO_LEASES.format(key=readable(pair.key)), err=True)


async def _header_of(channel: Channel, prefix: bytes) -> pb.ResponseHeader:
    """The header of a linearizable read. Raises PermissionDeniedError unless the user may read all of the prefix."""
    start, end = prefix_range(prefix)
    return (await channel.unary(methods.RANGE, pb.RangeRequest(key=start, range_end=end, count_only=True))).header


def _is_other_history(before: pb.ResponseHeader, now: pb.ResponseHeader) -> bool:
    return before.cluster_id not in (0, now.cluster_id) or now.revision < before.revision


def _is_copy(copy: KeyValue | None, pair: KeyValue | None) -> bool:
    if copy is None or pair is None:
        return copy is pair
    return copy.value == pair.value and not copy.lease
