"""The review step of commands that change many keys: show a plan, ask, apply exactly that plan, and report."""

import shlex
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

import click

from twistedkv.cli.command import current_settings
from twistedkv.cli.encoding import key_text, readable
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.preview import change_lines, omitted_names, warning_lines
from twistedkv.cli.options import cluster_options
from twistedkv.cli.output import write_lines
from twistedkv.cli.terminal import progress, prompting
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError, QuotaExceededError
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.keyspace.plans.executor import PlanExecutor, PlanStoppedError, UncertainError
from twistedkv.keyspace.plans.plan import KeyAction, OmissionReason, OmittedKeys, Plan, PlannedChange
from twistedkv.keyspace.plans.planner import LeasePolicy, Planner
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.state.operations import check_message
from twistedkv.text.plurals import counted

AGAIN: Final = "run the command again to see what would change now"
_QUOTA_HINT: Final = (
    "delete keys first, or have an administrator raise the limit with `tkv quota set`; then run the command again"
)

_LEASE_REASONS: Final = (OmissionReason.LIVE_LEASE, OmissionReason.HAD_LEASE)
_SKIPPED: Final = {
    OmissionReason.LIVE_LEASE: (
        "Skipped {keys} with a live lease, such as a lock of a running program. "
        "Add --live-leases to include them, or --without-leases to leave them out."
    ),
    OmissionReason.HAD_LEASE: (
        "Skipped {keys} {had_lease}. Add --with-leases to {write} them, or --without-leases to leave them out."
    ),
    OmissionReason.CHANGED_SINCE: "Skipped {keys} with a later change.",
    OmissionReason.FORBIDDEN: "Skipped {keys} that you may not {access}. `tkv whoami` shows your user and roles.",
    OmissionReason.TOO_LARGE: "Skipped {keys} whose values are too large for the server.",
}

dry_run_option = click.option("--dry-run", is_flag=True, help="Only show what would change.")
live_leases_option = click.option("--live-leases", is_flag=True, help="Also change keys that have a live lease.")
show_all_option = click.option("--show-all", is_flag=True, help="Show all changes, not only the first 100.")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReviewFlags:
    """The command-line flags that control the review of a plan.

    Attributes:
        with_leases: None if the user has passed neither --with-leases nor --without-leases.
        can_ask: false if the data comes from standard input, so that the user cannot be prompted.
    """

    yes: bool
    dry_run: bool = False
    with_leases: bool | None = None
    live_leases: bool = False
    partial_name: bool = False
    show_all: bool = False
    show_secrets: bool = False
    can_ask: bool = True
    message: bytes = b""

    @property
    def has_preview(self) -> bool:
        """Whether the changes are shown."""
        return self.dry_run or not self.yes


@dataclass(kw_only=True)
class ReviewMessages:
    """The messages of a command that copies keys. Other commands override them. Scripts read these lines.

    Attributes:
        write: the verb for what the command does to a key that had a lease.
        skips_to_stderr: whether the skipped keys are listed on standard error instead of standard output.
    """

    verb: str
    write: str = "import"
    had_lease: str = "with a lease"
    skips_to_stderr: bool = False

    async def planned(self, plan: Plan) -> str:
        """The line below the changes in a preview."""
        return f"{counted(plan.count + plan.same, 'key')}: {_counts(plan)}."

    def applied(self, plan: Plan, revision: int) -> str:
        """The line after the last transaction, which has this revision."""
        return (
            f"{self.verb.capitalize()}ed {counted(plan.count - plan.counts[KeyAction.DELETE], 'key')}: {_counts(plan)}."
        )

    def warnings(self, plan: Plan) -> Iterator[str]:
        """The lines for standard error, with or without a preview."""
        return warning_lines(plan)


def _counts(plan: Plan) -> str:
    counts = (
        f"{plan.counts[KeyAction.CREATE]:,} new, {plan.counts[KeyAction.CHANGE]:,} changed, {plan.same:,} unchanged"
    )
    return f"{counts}, {plan.counts[KeyAction.DELETE]:,} deleted" if plan.counts[KeyAction.DELETE] else counts


@dataclass
class PlanReview:
    """Shows one plan, asks the user for confirmation, and applies it.

    Attributes:
        report_others: prints the keys that the command cannot pass to a plan, and returns whether that is an error.
        spills: a large plan may be kept in a temporary file, which is not encrypted.
    """

    messages: ReviewMessages
    flags: ReviewFlags
    report_others: Callable[[], bool] = lambda: False
    spills: bool = True
    _lines: list[str] = field(default_factory=list, init=False)  # The preview of all changes, for --show-all.
    # Whether the plan replaces leases, which `revert` would not restore.
    _replaces_leases: bool = field(default=False, init=False)

    async def run(self, channel: Channel, make_plan: Callable[[Planner], Awaitable[Plan]]) -> ExitStatus:
        """Make a plan, and carry it out if the user agrees. Returns the exit status."""
        check_message(self.flags.message)
        with progress("Comparing", "keys") as report:
            planner = Planner(
                channel=channel,
                leases=LeasePolicy(live=self.flags.live_leases, ended=bool(self.flags.with_leases)),
                limit_bytes=None if self.spills else sys.maxsize,
                request_bytes=current_settings().max_request_bytes,
                is_dry_run=self.flags.dry_run,
                on_change=self.note,
                report=report,
            )
            plan = await make_plan(planner)
        return await self.carry_out(plan, lambda: self._apply(channel, plan))

    def note(self, change: PlannedChange) -> None:
        """Record a change for the preview. Must be called for each change of the plan."""
        if change.end_s is not None and change.before is not None and (change.end_s or change.before.lease):
            self._replaces_leases = True
        if self.flags.show_all and self.flags.has_preview:
            self._lines += self._change_lines(change)

    async def carry_out(self, plan: Plan, apply: Callable[[], Awaitable[None]]) -> ExitStatus:
        """Show a plan, ask, and call ``apply``, which prints what it has done. Returns the exit status."""
        if not self.flags.has_preview:
            self._warn(plan)
            await apply()
            return self._report_skipped(plan)
        await self._show(plan)
        status = self._report_skipped(plan)
        if self.flags.dry_run:  # A preview without the keys that the user must not read is incomplete.
            return ExitStatus.ERROR if OmissionReason.FORBIDDEN in plan.omitted else ExitStatus.OK
        if not plan.count:
            return status
        if not self.flags.can_ask or not sys.stdin.isatty():
            click.echo(f"Nothing was changed. Add --yes to {self.messages.verb} the keys.")
            return ExitStatus.ERROR
        with prompting():
            is_confirmed = click.confirm(f"{self.messages.verb.capitalize()} the keys?")
        if not is_confirmed:
            click.echo("Nothing was changed.")
            return ExitStatus.INTERRUPTED
        await apply()
        return status

    @contextmanager
    def applying(self, plan: Plan, done: Callable[[], int]) -> Iterator[Callable[[], None]]:
        """Show progress while a plan is applied, and tell the user how to continue after a failure.

        Provides a function that updates the progress bar with the result of ``done``.
        """
        try:
            with progress(f"{self.messages.verb.capitalize()}ing", "keys") as report:
                yield lambda: report(done(), plan.count)
        except PlanStoppedError as error:
            raise CommandError(error.text, hint=AGAIN) from None
        except UncertainError:
            raise  # Its message already says how far the plan has got.
        except QuotaExceededError as error:  # Repeating the command would not help.
            raise CommandError(f"stopped after {counted(done(), 'key')}: {error.text}", hint=_QUOTA_HINT) from None
        except Exception, KeyboardInterrupt:
            # Say this even if no key is done: the server may have applied a request that it has not answered.
            if plan.count:
                click.echo(f"Stopped after {counted(done(), 'key')}. Run the command again to continue.", err=True)
            raise

    async def _apply(self, channel: Channel, plan: Plan) -> None:
        can_revert = bool(plan.count) and not self._replaces_leases and await _can_revert(channel, plan)
        executor = PlanExecutor(channel, plan, message=self.flags.message, keeps_receipt=False)
        is_uncertain, until = False, 0
        try:
            with self.applying(plan, lambda: executor.done) as report:
                async for _ in executor.transactions():
                    report()
            until = executor.receipt.last_revision
            self._report_applied(plan, until)
        except UncertainError:
            is_uncertain = True
            raise
        finally:
            self._report_progress(executor)
            if can_revert and (executor.done or is_uncertain):
                has_leases = self.flags.live_leases or bool(plan.ends_s)
                revision = executor.receipt.revision
                if until - revision != len(plan.parts):  # It has stopped, or others wrote between its transactions.
                    when = f"between revisions {revision} and {until}" if until else f"after revision {revision}"
                    where = readable(plan.place) or "all keys"
                    click.echo(f"The following command also reverts other changes to {where} {when}.", err=True)
                command = _revert_command(plan, revision, until, has_leases)
                click.echo(f"To undo this: {command}", err=True)

    def _report_applied(self, plan: Plan, revision: int) -> None:
        click.echo(self.messages.applied(plan, revision))

    def _report_progress(self, executor: PlanExecutor) -> None:
        """Print details of what was changed. This is also called if the plan has stopped."""

    def skipped(self, plan: Plan) -> dict[OmissionReason, OmittedKeys]:
        """The keys that the plan leaves out, although the user has not asked for that."""
        wanted = _LEASE_REASONS if self.flags.with_leases is False else ()
        return {reason: omitted for reason, omitted in plan.omitted.items() if reason not in wanted}

    async def _show(self, plan: Plan) -> None:
        if self.flags.show_all:
            write_lines(self._lines)
        else:
            write_lines(line for change in plan.shown for line in self._change_lines(change))
            if plan.count > len(plan.shown):
                write_lines([f"… and {plan.count - len(plan.shown):,} more. Add --show-all to see all changes."])
        click.echo(await self.messages.planned(plan))
        if len(plan.parts) > 1:
            click.echo(f"That takes {len(plan.parts):,} transactions, so other clients can see a part of the change.")
        self._warn(plan)

    def _change_lines(self, change: PlannedChange) -> Iterator[str]:
        return change_lines(change, hides_secrets=not self.flags.show_secrets)

    def _warn(self, plan: Plan) -> None:
        for line in self.messages.warnings(plan):
            click.echo(line, err=True)

    def _report_skipped(self, plan: Plan) -> ExitStatus:
        """Print the keys that are left out. That is an error, unless the user has asked for it."""
        is_error = self.report_others()
        messages = self.messages
        for reason, omitted in self.skipped(plan).items():
            is_error = True
            if reason is OmissionReason.TOO_LARGE and omitted.count == 1:
                click.echo(f"Skipped {readable(omitted.keys[0])}: its value is too large for the server", err=True)
                continue
            keys, access = counted(omitted.count, "key"), "read" if self.flags.dry_run else "change"
            title = _SKIPPED[reason].format(
                keys=keys, access=access, had_lease=messages.had_lease, write=messages.write
            )
            click.echo("\n".join([title, *omitted_names(omitted)]), err=messages.skips_to_stderr)
        return ExitStatus.ERROR if is_error else ExitStatus.OK


async def _can_revert(channel: Channel, plan: Plan) -> bool:
    """Whether ``tkv revert`` can undo the plan: the user can type the name of its key or folder, and may read it."""
    if not key_text(plan.place).isprintable():
        return False
    if plan.count > 1:
        start, end = prefix_range(plan.place)
        read = pb.RequestOp(request_range=pb.RangeRequest(key=start, range_end=end, count_only=True))
        try:  # The server also checks the permission for the branch that it does not run.
            await channel.unary(REPEATABLE_TXN, pb.TxnRequest(failure=[read]))
        except KVError:
            return False
    return True


def _revert_command(plan: Plan, revision: int, until: int, has_leases: bool) -> str:
    """The command that undoes a plan. ``until`` is the plan's last revision, or 0 if that is not known."""
    path = key_text(plan.place)
    words = ["tkv", *cluster_options(current_settings()), "revert", f"--to={revision}"]
    if until:
        words.append(f"--until={until}")
    if has_leases:
        words.append("--live-leases")
    if plan.count > 1:
        words.append("--prefix")
    if path.startswith("-"):
        words.append("--")
    return shlex.join([*words, path])
