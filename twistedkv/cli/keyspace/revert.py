"""``revert``: restores the values that keys had at a time or revision."""

import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from twistedkv.cli.admin.restorepoints import series_option
from twistedkv.cli.arguments import key_options, message_option, partial_name_option, prefix_option
from twistedkv.cli.command import Command
from twistedkv.cli.completion import complete_key
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.diff import show_secrets_option
from twistedkv.cli.keyspace.review import (
    PlanReview,
    ReviewFlags,
    ReviewMessages,
    dry_run_option,
    live_leases_option,
    show_all_option,
)
from twistedkv.cli.keyspace.revisions import (
    HistoryGoneError,
    Point,
    UnknownTimeError,
    compaction_error,
    parse_point,
    resolve_point,
)
from twistedkv.cli.kv.prefixes import refuse_other_folders
from twistedkv.cli.memberoptions import KEY_OPTIONS, member_options
from twistedkv.cli.options import ANY_PATH
from twistedkv.cli.session import connected
from twistedkv.client import methods
from twistedkv.client.kv.history import readable_revision
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import CompactedError, EmptyKeyError, KVError
from twistedkv.keyspace.plans.kinds import EVERYTHING, ONLY_THE_KEY, plan_revert, plan_revert_to_saved
from twistedkv.keyspace.plans.plan import Plan
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.keyspace.timeparse import time_text
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.text.plurals import counted

if TYPE_CHECKING:
    from twistedkv.app.restore.savedkeys import SavedState

_NO_KEY: Final = "The key does not exist, and did not exist then. To revert all keys that start with it, add --prefix."
_NO_PREFIX: Final = "Nothing to revert: no key starts with this prefix, and none did then."
_EMPTY_STORE: Final = 1  # The revision before the first change.
_BACKUPS: Final = "to read older values from the backups, add --from-backup with the members' --backup-dir"


@click.command(cls=Command)
@click.argument("key", shell_complete=complete_key)
@prefix_option
@partial_name_option
@click.option("--to", required=True, metavar="TIME|REVISION", help="Time or revision whose values to restore.")
@click.option("--until", metavar="TIME|REVISION", help="Keep the changes that were made after this time or revision.")
@click.option(
    "--from-backup",
    metavar="LOCATION",
    type=ANY_PATH,
    help="Read the earlier values from a directory with backups, s3://BUCKET/PREFIX, or a snapshot file.",
)
@click.option("-y", "--yes", is_flag=True, help="Revert without a preview or confirmation.")
@dry_run_option
@click.option(
    "--with-leases/--without-leases",
    default=None,
    help="Restore deleted keys whose lease no longer exists as permanent keys, or skip them.",
)
@message_option
@live_leases_option
@show_all_option
@show_secrets_option
@series_option
@key_options
@member_options(*KEY_OPTIONS, only_with="from-backup")
@connected
async def revert(
    channel: Channel,
    /,
    key: str,
    prefix: bool,
    partial_name: bool,
    to: str,
    until: str | None,
    from_backup: str | None,
    yes: bool,
    dry_run: bool,
    with_leases: bool | None,
    live_leases: bool,
    show_all: bool,
    show_secrets: bool,
    series: str,
    message: bytes,
    **keys: str,
) -> ExitStatus:
    """Revert keys to an earlier time or revision.

    Shows what would change, and asks for confirmation. Then changes all keys in one transaction, or none if any of them
    has changed in the meantime. Keys that were created since then are deleted. If the server does not allow that many
    changes at once, 128 by default, the command reports that and uses several transactions.

    Keys with a live lease, such as locks, are skipped, and so are deleted keys whose lease no longer exists. The exit
    status is then 1, unless you pass --without-leases.

    With --until, only the changes between --to and --until are undone. Keys that were changed again later are skipped,
    and the exit status is then 1.

    When written to a pipe or a file, the preview lists all changes.

    With --from-backup, the earlier values come from backups, so they may have been compacted. The backups are only
    read. That needs space for two copies of the database in TMPDIR, and the key if they are encrypted. Backups of
    another cluster are used only if you name their --series, or a single snapshot.

    \b
    Examples:
      tkv revert /config/theme --to="1 hour ago"
      tkv revert --prefix /config/ --to=1200
      tkv revert --prefix shop/ --to=14:05 --from-backup=s3://backups/kv
    """
    if not key and not prefix:
        raise EmptyKeyError
    if from_backup == "":  # An empty value probably comes from an unset variable.
        raise CommandError("--from-backup requires a location", ExitStatus.BAD_ARGUMENTS)
    if series and not from_backup:
        raise CommandError("--series requires --from-backup", ExitStatus.BAD_ARGUMENTS)
    if until is not None and from_backup:
        raise CommandError("--until does not work with --from-backup", ExitStatus.BAD_ARGUMENTS)
    flags = ReviewFlags(
        yes=yes,
        dry_run=dry_run,
        with_leases=with_leases,
        live_leases=live_leases,
        partial_name=partial_name,
        show_all=show_all or not sys.stdout.isatty(),  # A pager or a script gets the whole list.
        show_secrets=show_secrets,
        message=message,
    )
    name, point = key_bytes(key), parse_point(to)
    if from_backup:
        return await _revert_from_backup(channel, name, prefix, point, flags, from_backup, series, keys)
    try:
        return await _revert(channel, name, prefix, point, None if until is None else parse_point(until), flags)
    except HistoryGoneError as error:
        raise CommandError(str(error), hint=f"{error.hint}; --to={error.oldest} reverts to it; {_BACKUPS}") from None


async def _revert(
    channel: Channel, key: bytes, is_prefix: bool, point: Point, until: Point | None, flags: ReviewFlags
) -> ExitStatus:
    try:
        revision = await resolve_point(channel, point)
        last = 0 if until is None else await resolve_point(channel, until)
    except UnknownTimeError as error:
        raise CommandError(str(error), hint=f"{error.hint}; {_BACKUPS}") from None
    if until is not None and last < max(revision, 1):
        raise CommandError("--until must not be earlier than --to", ExitStatus.BAD_ARGUMENTS)
    _check_not_empty(revision, point)

    async def make_plan(planner: Planner) -> Plan:
        try:
            if not is_prefix:
                readable = await readable_revision(channel, key, revision)
                return await plan_revert(planner, key, readable, ONLY_THE_KEY, until=last and max(last, readable))
            if not flags.partial_name:
                await refuse_other_folders(channel, key, (0, revision))
            return await plan_revert(planner, key, revision, EVERYTHING, until=last)
        except CompactedError:
            raise await compaction_error(channel, *_range_of(key, is_prefix)) from None

    return await PlanReview(_RevertMessages(channel, revision, is_prefix), flags).run(channel, make_plan)


async def _revert_from_backup(
    channel: Channel,
    key: bytes,
    is_prefix: bool,
    point: Point,
    flags: ReviewFlags,
    location: str,
    series: str,
    keys: Mapping[str, str],
) -> ExitStatus:
    # This also finds a missing login or permission before the backup is read, which can take long.
    start, end = _range_of(key, is_prefix)
    header = (await channel.unary(methods.RANGE, RangeRequest(key=start, range_end=end, count_only=True))).header
    from twistedkv.cli.keyspace.frombackup import read_backup  # slow to import

    saved = read_backup(
        location, point, key, is_prefix=is_prefix, cluster_id=header.cluster_id, series=series, keys=keys
    )
    _check_not_empty(saved.state.revision, point)
    if saved.state.warnings and not flags.has_preview:
        await _check_state(channel, point, saved.state)
    if is_prefix and not flags.partial_name:
        await refuse_other_folders(channel, key, others=(row.key for row in saved.rows))
    messages = _RevertMessages(channel, saved.state.revision, is_prefix, saved.state)
    review = PlanReview(messages, flags, spills=False)  # Decrypted values must not reach the disk.
    return await review.run(channel, partial(plan_revert_to_saved, saved=saved, is_prefix=is_prefix))


async def _check_state(channel: Channel, point: Point, state: SavedState) -> None:
    """Refuse a state of which the backup is not sure, unless the cluster has the same revision for that time."""
    with suppress(CommandError, KVError):
        if await resolve_point(channel, point) == state.revision:
            return
    hint = f"check the preview without --yes, or name that state with --to={state.revision}"
    raise CommandError(f"{state} of the backup may not be the state at that time", hint=hint)


def _check_not_empty(revision: int, point: Point) -> None:
    # The time zone is probably wrong, and the revert would delete all keys.
    if revision == _EMPTY_STORE and not isinstance(point, int):
        hint = "times are local unless they have a zone; to delete the keys, use `del`"
        raise CommandError(f"there were no keys yet at {time_text(point)}", hint=hint)


def _range_of(key: bytes, is_prefix: bool) -> tuple[bytes, bytes]:
    return prefix_range(key) if is_prefix else (key, b"")


class _RevertMessages(ReviewMessages):
    def __init__(self, channel: Channel, revision: int, is_prefix: bool, saved: SavedState | None = None) -> None:
        super().__init__(verb="revert", write="restore", had_lease="whose lease has ended", skips_to_stderr=True)
        self._channel = channel
        self._revision = revision
        self._is_prefix = is_prefix
        self._saved = saved

    async def planned(self, plan: Plan) -> str:
        if not plan.count:
            return self._nothing(plan)
        if self._saved is not None:
            return f"{counted(plan.count, 'key')} would change to {self._saved} of the backup."
        times = await known_times(self._channel, [self._revision])
        when = f" ({time_text(times[self._revision])})" if times else ""
        return f"{counted(plan.count, 'key')} would change to revision {self._revision}{when}."

    def applied(self, plan: Plan, revision: int) -> str:
        if not plan.count:
            return self._nothing(plan)
        several = f" in {len(plan.parts):,} transactions, the last one" if len(plan.parts) > 1 else ""
        return f"Reverted {counted(plan.count, 'key')}{several} as revision {revision}."

    def _nothing(self, plan: Plan) -> str:
        if plan.same or plan.omitted:
            return "Nothing to revert."
        return _NO_PREFIX if self._is_prefix else _NO_KEY
