"""What the review of ``import`` adds for deployments: conditions, a check, JSON, and a status for differences."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from tempfile import TemporaryFile
from typing import Final

import click

from twistedkv.cli.command import current_settings
from twistedkv.cli.encoding import readable
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.preview import change_value
from twistedkv.cli.keyspace.review import PlanReview
from twistedkv.cli.output import show
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import CompactedError
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.keyspace.plans.executor import PlanExecutor
from twistedkv.keyspace.plans.plan import OmissionReason, Plan, PlannedChange
from twistedkv.keyspace.plans.verifying import changed_since, resulting_keys
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import TxnRequest
from twistedkv.text.plurals import counted

_REVIEW_AGAIN: Final = "review the changes again with --dry-run, and use the revision that it prints"


@dataclass(kw_only=True)
class ImportReview(PlanReview):
    """The review of an import below ``prefix``. The other attributes are the options of ``import``."""

    channel: Channel
    prefix: bytes
    exit_code: bool
    if_unchanged_since: int | None
    check: str | None
    check_timeout_s: float
    _values: list[object] = field(default_factory=list, init=False)  # All changes, for JSON.
    _deleted: dict[int, bytes] = field(default_factory=dict, init=False)  # By their position among the changes.
    _noted: int = field(default=0, init=False)
    _imported: set[bytes] = field(default_factory=set, init=False)  # The keys of the files, for the check.

    @property
    def prints_json(self) -> bool:
        """Whether standard output is JSON. A preview before a question is always text."""
        return current_settings().write_out == "json" and (self.flags.dry_run or self.flags.yes)

    async def reading(self, batches: AsyncIterator[Sequence[KeyValue]]) -> AsyncIterator[Sequence[KeyValue]]:
        """Pass on the keys of the files."""
        async for batch in batches:
            self._imported.update(pair.key for pair in batch if self.check)
            yield batch

    def note(self, change: PlannedChange) -> None:
        super().note(change)
        if change.after is None:
            self._deleted[self._noted] = change.key
        self._noted += 1
        if self.prints_json:
            self._values.append(change_value(change, hides_secrets=not self.flags.show_secrets))

    async def carry_out(self, plan: Plan, apply: Callable[[], Awaitable[None]]) -> ExitStatus:
        if not plan.revision:  # No key was read.
            plan.revision = (await self.channel.unary(REPEATABLE_TXN, TxnRequest())).header.revision
        if self.flags.has_preview:
            await self._require_unchanged(plan)
        if self.check is not None:
            await self._run_check(plan, self.check)
        status = await super().carry_out(plan, apply)
        if not self.exit_code:
            return status
        if OmissionReason.FORBIDDEN in plan.omitted:
            raise CommandError("not all keys could be compared")
        return ExitStatus.ERROR if plan.count or self.skipped(plan) else ExitStatus.OK

    async def _require_unchanged(self, plan: Plan) -> None:
        """Raise CommandError unless the plan is one that a preview at ``if_unchanged_since`` has shown."""
        revision = self.if_unchanged_since
        if revision is None:
            return
        if revision > plan.revision:
            text = f"nothing was changed: revision {revision} is in the future; the cluster is at {plan.revision}"
            raise CommandError(text, hint=_REVIEW_AGAIN)
        try:
            changed = await changed_since(self.channel, plan, revision)
        except CompactedError:
            text = f"nothing was changed: revision {revision} was compacted, so deletions since then are unknown"
            raise CommandError(text, hint=_REVIEW_AGAIN) from None
        if changed:
            text = f"nothing was changed: somebody has changed {counted(len(changed), 'key')} since revision {revision}"
            raise CommandError(f"{text}: {', '.join(map(readable, changed))}", hint=_REVIEW_AGAIN)
        # The preview may have shown these keys as changes: before they got a lease, or to a user who may only read.
        if self.skipped(plan):
            self._report_skipped(plan)
            raise CommandError("nothing was changed: --if-unchanged-since does not import only some of the keys")

    async def _run_check(self, plan: Plan, command: str) -> None:
        from twistedkv.agent.supervisor import run_step  # Windows lacks some of its imports.

        keys = await resulting_keys(self.channel, plan, self.prefix, self._imported)
        texts = {key.decode(errors="surrogateescape"): keys[key].decode(errors="surrogateescape") for key in keys}
        with TemporaryFile("w+", encoding="ascii") as file:
            print(json.dumps(texts), file=file)
            file.seek(0)
            arguments = ["sh", "-c", command]  # Its output goes to standard error, so that it cannot break JSON.
            await run_step(self.channel.reactor, "check", arguments, self.check_timeout_s, (file.fileno(), 2))

    async def _apply(self, channel: Channel, plan: Plan) -> None:
        await self._require_unchanged(plan)
        await super()._apply(channel, plan)

    def _report_progress(self, executor: PlanExecutor) -> None:
        for position, key in self._deleted.items():
            if position < executor.done and not self.flags.has_preview:
                click.echo(f"Deleted {readable(key)}", err=True)

    async def _show(self, plan: Plan) -> None:
        if self.prints_json:
            self._warn(plan)
            self._report_applied(plan, 0)
        else:
            await super()._show(plan)
            advice = f" To apply exactly these changes, add --if-unchanged-since={plan.revision}."
            click.echo(f"Compared with revision {plan.revision}.{advice if plan.count and self.flags.dry_run else ''}")

    def _report_applied(self, plan: Plan, revision: int) -> None:
        if not self.prints_json:
            return super()._report_applied(plan, revision)
        skipped = {
            reason: {"count": omitted.count, "keys": list(map(readable, omitted.keys))}
            for reason, omitted in plan.omitted.items()
        }
        revisions = {"revision": plan.revision, "applied_revision": revision or None}
        show(None, [], {**revisions, "changes": self._values, "unchanged": plan.same, "skipped": skipped})
