"""``make-mirror``: copies keys, and all later changes, to another cluster."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final

import click
from twisted.internet.task import deferLater

from twistedkv.cli.arguments import exact_arguments
from twistedkv.cli.command import Command, current_settings, prepare_long_run
from twistedkv.cli.encoding import key_bytes, readable
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.scan import RangeScan
from twistedkv.cli.kv.prefixes import warn_of_joined_names, warn_of_later_keys
from twistedkv.cli.options import ANY_PATH
from twistedkv.cli.output import write_lines
from twistedkv.cli.session import open_channel, run_connected
from twistedkv.cli.terminal import progress
from twistedkv.client import methods
from twistedkv.client.kv.txn import split_into_txns
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.scheduling.periodic import PeriodicCall

_REPORT_INTERVAL_S: Final = 30.0
_PAUSE_S: Final = 1.0  # The pause between attempts to reach the destination.
_NO_LEASES: Final = (
    "Warning: keys such as {key} are copied without their lease. If the mirror stops, they never expire."
)


@click.command("make-mirror", cls=Command, example="make-mirror --prefix config/ https://10.1.0.1:2379")
@exact_arguments("DESTINATION", "make-mirror takes one destination argument")
@click.option("--prefix", default="", help="Mirror only keys that start with this prefix.")
@click.option("--rev", "revision", type=int, default=0, metavar="REVISION", help="Start at this revision.")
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
    revision: int,
    max_txn_ops: int,
    dest_prefix: str,
    no_dest_prefix: bool,
    **destination: Any,
) -> None:
    """Mirror keys to another cluster until you press Ctrl-C.

    Copies all keys to DESTINATION, and then each change. With --rev, copies only the changes from that revision on.
    Prints the number of copied changes every 30 seconds. Other keys at the destination are kept.

    Leases are not copied, as with etcdctl. A key that expires is deleted at the destination only while the mirror is
    running.
    """
    if dest_prefix and no_dest_prefix:
        text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
    new_prefix = "" if no_dest_prefix else dest_prefix or prefix
    warn_of_later_keys(key_bytes(prefix))
    if prefix.endswith("/"):
        warn_of_joined_names(key_bytes(prefix), key_bytes(new_prefix))

    async def work(source: Channel) -> None:
        settings = replace(
            current_settings(),
            endpoints=(address,),
            auto_sync=bool(current_settings().auto_sync),  # As always when endpoints are given, this is off by default.
            **{name.removeprefix("dest_"): value for name, value in destination.items()},
        )
        async with open_channel(settings, source.reactor) as copy:
            await copy.unary(methods.STATUS, pb.StatusRequest())  # Fail immediately if the address is wrong.
            await _PrefixCopier(source, copy, key_bytes(prefix), key_bytes(new_prefix), max_txn_ops).run(revision)

    prepare_long_run(draws=True)
    run_connected(work)


@dataclass(slots=True)
class _PrefixCopier:
    """Copies the keys with one prefix to another cluster, where they get another prefix."""

    source: Channel
    destination: Channel
    prefix: bytes
    new_prefix: bytes
    max_txn_ops: int
    copied: int = 0
    has_warned: bool = False  # Whether the warning that leases are not copied has been printed.

    async def run(self, revision: int) -> None:
        """Copy the changes from ``revision`` on until this is cancelled; 0 copies all keys first."""
        with PeriodicCall(self.source.reactor, _REPORT_INTERVAL_S, lambda: write_lines([str(self.copied)])):
            await self._copy_changes(revision or await self._copy_all() + 1)

    async def _copy_all(self) -> int:
        """Copy all keys as of one revision, and return that revision."""
        scan = RangeScan(self.source, self.prefix)
        with progress("Copying", "keys") as report:
            async for page in scan.pages():
                await self._write([self._put(pair) for pair in page])
                report(self.copied, scan.count)
        return scan.revision

    async def _copy_changes(self, revision: int) -> None:
        """Copy the changes from ``revision`` on. Those of one revision become one transaction, if they fit."""
        start, end = prefix_range(self.prefix)
        request = pb.WatchCreateRequest(key=start, range_end=end, start_revision=revision)
        async for response in Watcher(self.source, request):
            if response.canceled:
                raise cancel_error(response)
            for _, events in groupby(response.events, lambda event: event.kv.mod_revision):
                await self._write([self._change(event) for event in events])

    async def _write(self, changes: Sequence[pb.RequestOp]) -> None:
        """Write to the destination. While none of its servers can be reached, try again."""
        max_bytes = self.destination.limits.request_bytes
        for group in split_into_txns(changes, pb.RequestOp.ByteSize, self.max_txn_ops, max_bytes):
            is_reported = False
            while True:
                try:
                    await self.destination.unary(REPEATABLE_TXN, pb.TxnRequest(success=group))
                    break
                except KVError as error:
                    if error.code != Code.UNAVAILABLE:
                        raise
                    if not is_reported:
                        click.echo(f"Waiting for the destination: {error.text}", err=True)
                        is_reported = True
                    await deferLater(self.destination.reactor, _PAUSE_S)
            self.copied += len(group)

    def _change(self, event: Event) -> pb.RequestOp:
        if event.type == Event.PUT:
            return self._put(event.kv)
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=self._new_key(event.kv.key)))

    def _put(self, pair: KeyValue) -> pb.RequestOp:
        if pair.lease and not self.has_warned:
            self.has_warned = True
            click.echo(_NO_LEASES.format(key=readable(pair.key)), err=True)
        return pb.RequestOp(request_put=pb.PutRequest(key=self._new_key(pair.key), value=pair.value))

    def _new_key(self, key: bytes) -> bytes:
        return self.new_prefix + key[len(self.prefix) :]
