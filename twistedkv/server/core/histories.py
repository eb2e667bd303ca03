"""Keeps apart members that have the same IDs, but not the same history.

A member that loses its data, or is restored, gets the same member ID and cluster ID again. Raft would count its vote,
and accept its entries. Only the random ID of its WAL (:func:`twistedkv.server.ids.new_history`) is new. So a member
that connects announces the IDs that it knows, and the receiver refuses it if they disagree about any member. The IDs
do not depend on the log, so a member that lags is never refused.

For example, a knows ``a=1 b=2 c=3``. Then b and c lose their disks, elect a leader, and add d, which announces
``b=5 c=6 d=7``. a refuses all three, and keeps its data.

An ID is binding once its member has published its client URLs. Until then, the member may begin again without data.
Members of etcd and of 1.5.0 announce nothing, and are accepted.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from twisted.python.failure import Failure

from twistedkv.errors import KVError, MustStopError
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.storage.backend import BackendError, Bucket

META_HISTORIES: Final = b"member_histories"  # This key in Bucket.META has the IDs, in the form of an announcement.

_PAIR: Final = re.compile(r"\b([0-9a-f]{1,16})=([0-9a-f]{1,16})\b")


class OtherHistoryError(MustStopError):
    """The cluster knows this member with other data."""


class MemberHistories:
    """The IDs of the members' WALs, as far as this member knows them.

    Args:
        own: the ID of this member's WAL; empty if it has none.
        meta: the records of ``Bucket.META``.
    """

    def __init__(
        self,
        me: int,
        own: bytes,
        meta: Mapping[bytes, bytes],
        database: MemberDatabase,
        halt: Callable[[Failure], None],
    ) -> None:
        self._me = me
        self._database = database
        self._members = database.applier.membership
        self._halt = halt
        self._known = _parse(meta.get(META_HISTORIES, b"").decode("latin-1")) | {me: own.decode("latin-1") or "0"}

    def announcement(self) -> str:
        """The binding IDs, including this member's own."""
        return _text(self._binding())

    def admit(self, sender: int, announcement: str, *, is_checking: bool) -> str | None:
        """Remember the IDs that a member announces. Returns why that member must be refused, if it must.

        If the sender knows this member with other data, this one stops if it is alone, or if it has yet to start in a
        cluster with the sender. So a forgotten member cannot stop a restored cluster of several members. During
        ``InitialCorruptCheck``, it also stops if several members have begun another history.
        """
        theirs, members = _parse(announcement), self._members.members
        lost = sorted(member for member, ours in self._binding().items() if theirs.get(member, ours) != ours)
        if lost:
            names = [(members[each].name if each in members else "") or f"{each:x}" for each in lost]
            refusal = (
                f"the members have different histories, because the data of {' and '.join(names)} was lost or "
                f"restored. If most members still have theirs, run `tkv member replace {names[0]}`; otherwise see "
                "`tkv help different histories`"
            )
            is_new = len(members) <= 1 or (sender in members and not self._has_started(self._me))
            if (is_new and self._me in lost) or (is_checking and sender in members and len(lost) > 1):
                self._halt(Failure(OtherHistoryError(refusal)))
            return refusal
        if not theirs.items() <= self._known.items():
            self._known = {each: ours for each, ours in self._known.items() if each in members or each == self._me}
            self._known |= theirs
            self.record()
        return None

    def record(self) -> None:
        """Write the IDs to the database. Call this after a snapshot has replaced it."""
        self._database.applier.store.record(Bucket.META, META_HISTORIES, _text(self._known).encode())
        syncing = self._database.run_after_flush(lambda backend: backend.sync())
        syncing.addErrback(lambda failure: failure.trap(BackendError, KVError))  # The next write has them, too.

    def _binding(self) -> dict[int, str]:
        return {each: ours for each, ours in self._known.items() if each == self._me or self._has_started(each)}

    def _has_started(self, member_id: int) -> bool:
        member = self._members.members.get(member_id)
        return member is not None and bool(member.client_urls)


def _parse(text: str) -> dict[int, str]:
    return {int(member, 16): history for member, history in _PAIR.findall(text)}


def _text(histories: Mapping[int, str]) -> str:
    return " ".join(f"{member:x}={history}" for member, history in histories.items())
