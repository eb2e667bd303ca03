"""Commits Consul's operations as one transaction of the store.

The store cannot express them directly: a key may be written only once in a transaction, and a lock depends on what is
stored. So the keys are read, the operations are applied to a :class:`Draft`, and the difference is written on the
condition that the keys are unchanged. If they are not, all of that is repeated.
"""

from collections.abc import Iterator, Sequence
from http import HTTPStatus
from itertools import groupby
from typing import Final

from twistedkv.agent.http.consul.keys.exposed import ExposedKeys
from twistedkv.agent.http.consul.keys.operations import UNCOMMITTED, Draft, Operation
from twistedkv.agent.http.consul.keys.table import KeyOrPrefix, KeyTable, StoredKey, key_of
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.sessions.releases import release_due
from twistedkv.client.kv.txn import Key
from twistedkv.errors import FutureRevisionError, LeaseNotFoundError, TooManyOpsError
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.keyspace.consulkeys import ATTRIBUTES, LOCKS, SESSIONS
from twistedkv.keyspace.plans.planner import USUAL_TXN_OPS
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from twistedkv.scheduling.slices import in_slices

_INNER_OPS: Final = USUAL_TXN_OPS // 2  # The lengths of an outer and an inner transaction count together.
_UNREACHABLE_REVISION: Final = (1 << 63) - 1


class KeyTransaction:
    """Operations that are applied together or not at all."""

    def __init__(self, keys: ExposedKeys, operations: Sequence[Operation]) -> None:
        self._keys = keys
        self._channel = keys.channel
        self._operations = operations
        self._verbs: dict[KeyOrPrefix, set[str]] = {}  # The stored keys to read, and the operations on each.

    async def run(self) -> tuple[Draft, int]:
        """Return the outcome, and the revision of its changes. Raises ConsulRequestError or a KVError."""
        await self._select()
        clock = self._channel.reactor
        until_s = clock.seconds() + self._channel.timeout_s
        try:
            while (outcome := await self._attempt()) is None:
                if clock.seconds() >= until_s:
                    problem = "The keys change too often, so nothing was written; try again"
                    raise ConsulRequestError(problem, HTTPStatus.INTERNAL_SERVER_ERROR)
        except TooManyOpsError:
            problem = "The transaction has too many operations; split it, or raise the members' --max-txn-ops"
            raise ConsulRequestError(problem, HTTPStatus.REQUEST_ENTITY_TOO_LARGE) from None
        return outcome

    async def _select(self) -> None:
        for operation in self._operations:
            if not (operation.key or operation.selection.is_prefix):
                continue
            for mirror, part in self._keys.parts(operation.selection):
                await mirror.until_readable()
                if operation.needs_attributes:
                    mirror.require_attributes()
                for selection in mirror.stored(part):
                    self._verbs.setdefault(selection, set()).add(operation.verb)
            if operation.verb == "lock":
                self._verbs[KeyOrPrefix(SESSIONS + operation.session.encode(), False)] = {operation.verb}

    async def _attempt(self) -> tuple[Draft, int] | None:
        before, revision = await self._read(0)
        if any(operation.is_write for operation in self._operations) and (due := before.due_releases()):
            await release_due(self._channel, due)
            return None
        draft = self._draft(before)
        if draft.errors or not (writes := list(self._writes(before, draft.table))):
            return draft, revision
        committed = await self._commit(list(self._conditions(before, draft.table, revision)), writes)
        if committed is None:
            return None
        if any(operation.verb == "get-tree" for operation in self._operations):  # No condition shows a deletion there.
            draft = self._draft((await self._read(committed - 1))[0])
        return draft, committed

    async def _commit(self, conditions: list[Compare], writes: list[RequestOp]) -> int | None:
        """Write everything in one revision, and return it. Returns None and writes nothing if a condition fails.

        64 locks need up to 256 conditions and 192 writes, but a default server allows 128 of each. So they are divided
        among inner transactions. A failed condition would not stop the writes in the other ones, so it selects a read
        of a future revision. The server checks all selected operations before it runs any, and refuses the request.
        """
        if max(len(conditions), len(writes)) <= USUAL_TXN_OPS:
            response = await self._channel.unary(TXN, TxnRequest(compare=conditions, success=writes))
            return response.header.revision if response.succeeded else None
        # This read must be in an inner transaction: before 3.7, the other members of etcd drop the outer one's reads.
        abort = RequestOp(request_range=RangeRequest(key=conditions[0].key, revision=_UNREACHABLE_REVISION))
        inner = [TxnRequest(compare=batch, failure=[abort]) for batch in in_slices(conditions, _INNER_OPS)]
        inner += [TxnRequest(success=batch) for batch in in_slices(writes, _INNER_OPS)]
        request = TxnRequest(success=[RequestOp(request_txn=each) for each in inner])
        try:
            return (await self._channel.unary(TXN, request)).header.revision
        except FutureRevisionError, LeaseNotFoundError:  # If a session has ended, its lease may be checked first.
            return None

    def _draft(self, before: KeyTable) -> Draft:
        return Draft(before, self._operations, lambda prefix: [part for _, part in self._keys.parts(prefix)])

    async def _read(self, revision: int) -> tuple[KeyTable, int]:
        """Read the selected keys as of one revision; 0 for the latest."""
        reads = []
        for selection, verbs in self._verbs.items():
            keys_only = verbs == {"delete-tree"} and not selection.key.startswith((ATTRIBUTES, LOCKS))
            reads.append(RangeRequest(key=selection.key, range_end=selection.range_end, keys_only=keys_only))
        reads.sort(key=lambda read: not read.keys_only)  # If a key is read twice, the result with its value is last.
        table = KeyTable()
        for batch in in_slices(reads, USUAL_TXN_OPS):
            request = TxnRequest(success=[RequestOp(request_range=read) for read in batch])
            for operation in request.success:
                operation.request_range.revision = revision
            response = await self._channel.unary(REPEATABLE_TXN, request)
            revision = revision or response.header.revision
            pairs = (pair for each in response.responses for pair in each.response_range.kvs)
            table.stored.update((pair.key, StoredKey.of(pair)) for pair in pairs)
        return table, revision

    def _writes(self, before: KeyTable, after: KeyTable) -> Iterator[RequestOp]:
        for name, stored in after.stored.items():
            if stored.mod_revision == UNCOMMITTED:
                yield RequestOp(request_put=PutRequest(key=name, value=stored.value, lease=stored.lease))
        deleted = set(before.stored) - set(after.stored)
        for tree in self._deleted_trees():  # Adjacent keys share one operation, so a tree can have any size.
            for is_deleted, group in groupby(sorted({*before.names(tree), *after.names(tree)}), deleted.__contains__):
                if is_deleted:
                    names = list(group)
                    yield RequestOp(request_delete_range=DeleteRangeRequest(key=names[0], range_end=names[-1] + b"\0"))
                    deleted.difference_update(names)
        yield from (Key(name).delete() for name in sorted(deleted))

    def _conditions(self, before: KeyTable, after: KeyTable, revision: int) -> Iterator[Compare]:
        """The conditions under which the draft is still right.

        A key is *blind* if its only verbs are ``set`` and ``delete``, and is *overwritten* if they also change it.
        "Unchanged" means the same ``mod_revision``, which is 0 for a missing key. The first matching row applies.

        ========================= ============ ===================== ==============================================
        Verbs                     Stored key   Condition             Reason
        ========================= ============ ===================== ==============================================
        ``delete-tree``           all three    none written since    A new key would survive the deletion.
        ``get-tree``              all three    none                  The tree is read again as of the commit.
        blind, in a deleted tree  all three    none                  The tree's condition covers it.
        overwritten               value        same create_revision  Writers of one key need not retry.
        any other                 value        unchanged             The outcome depends on what was read.
        ``lock``                  session      unchanged             The session may have ended.
        ``lock``                  lock         unchanged             There may be a new holder or a lock delay.
        any, if the lock exists   lock         unchanged             It can expire without a write of the value.
        any other                 lock         none                  Acquiring writes the value and the attributes.
        overwritten, or no value  attributes   unchanged             The value's condition misses their change.
        any other                 attributes   none                  Their change also writes the value.
        ========================= ============ ===================== ==============================================

        For example, a ``set`` with flags reads a free key, and a session acquires the key before the commit. The value
        has the same ``create_revision``, and the lock has no condition. But the attributes have changed, so the ``set``
        is repeated. Otherwise, it would erase the session's behavior and lock delay from them.
        """
        trees = self._deleted_trees()
        for tree in trees:
            condition = Key(tree.key).mod_revision < revision + 1
            condition.range_end = tree.range_end
            yield condition
        for (name, is_prefix), verbs in self._verbs.items():
            key, is_blind = key_of(name), verbs <= {"set", "delete"}
            if is_prefix or (is_blind and any(name.startswith(tree.key) for tree in trees)):
                continue
            stored = before.stored.get(name, StoredKey(b"", 0, 0, 0))
            is_unchanged = Key(name).mod_revision == stored.mod_revision
            overwrites = is_blind and before.stored.get(key) != after.stored.get(key)
            if name == key:  # A value or a session.
                yield Key(name).create_revision == stored.create_revision if overwrites else is_unchanged
            elif name.startswith(LOCKS):
                if name in before.stored or "lock" in verbs:
                    yield is_unchanged
            elif overwrites or key not in before.stored:
                yield is_unchanged

    def _deleted_trees(self) -> list[KeyOrPrefix]:
        return [selection for selection, verbs in self._verbs.items() if "delete-tree" in verbs]
