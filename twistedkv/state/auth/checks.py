"""Checks whether a user may make a request: before a read, and when a log entry is applied.

Source: etcd ``server/etcdserver/apply_auth.go`` of 3.5.33, with the fixes for all earlier security advisories.
"""

from collections.abc import Collection, Iterable
from itertools import chain

from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from twistedkv.state.auth.caller import Caller, identified
from twistedkv.state.auth.store import AuthStore
from twistedkv.state.lease import Lessor
from twistedkv.state.operations import Transaction


class PermissionChecker:
    """Checks requests against users and roles. Only :meth:`range` and :meth:`put` need authentication to be enabled.

    The methods raise UserEmptyError without a caller, OldAuthRevisionError if users or roles have changed since the
    caller was identified, and PermissionDeniedError.
    """

    def __init__(self, store: AuthStore, lessor: Lessor) -> None:
        self.store = store
        self._lessor = lessor

    def range(self, caller: Caller, request: RangeRequest) -> None:
        """Check a read, which needs READ on the whole range."""
        if not self.store.permissions(caller).read.covers(request.key, request.range_end):
            raise PermissionDeniedError

    def put(self, caller: Caller, request: PutRequest) -> None:
        """Check a put.

        It needs WRITE on its key and on all keys of its lease, and READ if it returns the previous value.
        """
        if not self.store.permissions(caller).write.covers(request.key, b""):
            raise PermissionDeniedError
        if request.lease:  # Otherwise the user could attach a key to a lease and then be unable to revoke it.
            self.lease(caller, request.lease)
        if request.prev_kv:
            self.store.check_read(caller, request.key)

    def delete(self, caller: Caller, request: DeleteRangeRequest) -> None:
        """Check a delete, which needs WRITE on the whole range, and READ if it returns the previous values."""
        self.store.check_write(caller, request.key, request.range_end)
        if request.prev_kv:
            self.store.check_read(caller, request.key, request.range_end)

    def txn(self, caller: Caller, txn: Transaction) -> None:
        """Check a transaction.

        It needs READ for its comparisons, and the permissions of both branches, nested ones included.
        """
        if not self.store.enabled:
            return
        for compare in txn.compares:
            self.store.check_read(caller, compare.key, compare.range_end)
        for operation in chain(txn.success, txn.failure):
            match operation:
                case PutRequest():
                    self.put(caller, operation)
                case RangeRequest():
                    self.range(caller, operation)
                case DeleteRangeRequest():
                    self.delete(caller, operation)
                case Transaction():
                    self.txn(caller, operation)

    def lease(self, caller: Caller, lease_id: int) -> None:
        """Check a change of a lease, which needs WRITE on all attached keys."""
        for key in self.keys_to_check(caller, lease_id, write=True):
            self.store.check_write(caller, key)

    def lease_keys(self, caller: Caller, lease_ids: Iterable[int]) -> None:
        """Check a request that lists leases or their keys, which needs READ on all attached keys."""
        for lease_id in lease_ids:
            for key in self.keys_to_check(caller, lease_id, write=False):
                self.store.check_read(caller, key)

    def keys_to_check(self, caller: Caller, lease_id: int, *, write: bool) -> Collection[bytes]:
        """The keys of a lease that have to be checked one by one; none if one permitted range has them all."""
        if lease_id not in self._lessor or self.store.is_admin(caller):
            return ()
        lease = self._lessor.get(lease_id)
        if not lease.keys:
            return ()
        permissions = self.store.permissions(caller)
        allowed = permissions.write if write else permissions.read
        return () if allowed.covers(lease.lowest, lease.highest + b"\0") else lease.keys

    def entry(self, request: InternalRaftRequest) -> None:
        """Check any log entry but a put or a transaction before it is applied. Its header says who has sent it."""
        if not self.store.enabled:
            return
        header = request.header
        caller = identified(header.username, header.auth_revision)
        if request.HasField("delete_range"):
            self.delete(caller, request.delete_range)
        elif request.HasField("range"):
            self.range(caller, request.range)
        elif request.HasField("lease_revoke"):
            self.lease(caller, request.lease_revoke.ID)
        elif request.HasField("auth_user_get"):
            if request.auth_user_get.name != caller.user:  # Users may ask about themselves.
                self.store.check_admin(caller)
        elif request.HasField("auth_role_get"):
            # Users may also ask about their own roles.
            if not self.store.has_role(caller.user, request.auth_role_get.role):
                self.store.check_admin(caller)
        elif auth_field(request) not in ("", "authenticate", "auth_status"):
            self.store.check_admin(caller)


def auth_field(request: InternalRaftRequest) -> str:
    """The name of the field with a request of the Auth service; "" if there is none."""
    return next((field.name for field, _ in request.ListFields() if field.name.startswith("auth")), "")
