"""Reads a snapshot from another member, and checks that its parts belong together. No I/O.

A snapshot is a message and a database file (:mod:`twistedkv.server.etcdfiles.database`). The message has the index and
term, and the v2 store as JSON (:mod:`twistedkv.state.v2.text`), which includes the members. The sender may be
twistedkv, or etcd from 3.4 on. We check that the v2 tree is valid, and that message, JSON and database belong to the
same index. Damaged values are not detected; twistedkv therefore sends a checksum of the file
(:func:`twistedkv.server.etcdfiles.writer.crc32c_of`).

The message determines who is a member. Details of each member come from the JSON first, as in etcd 3.5: the ``members``
bucket of 3.5.1 lacks client URLs, and some releases leave promoted learners or removed members in it. Source: etcd
``server/etcdserver/api/membership``.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from twistedkv.raft.messages import ConfState, SnapshotMeta
from twistedkv.scheduling.slices import Steps
from twistedkv.server.etcdfiles.bbolt import ByteSource
from twistedkv.server.etcdfiles.database import ClusterPart, EtcdFile, SnapshotCorruptError
from twistedkv.state.apply import META_SERIES
from twistedkv.state.cluster.members import Membership
from twistedkv.state.v2.records import load_or_create
from twistedkv.state.v2.text import decode
from twistedkv.storage.backend import Batch


class SnapshotReader:
    """Reads a snapshot from another member. The constructor makes all checks that need not read the whole file.

    The database must have exactly the message's index. With a smaller one, entries would be missing that nobody sends
    again. With a larger one, entries that the log still delivers would be applied twice. (etcd skips entries up to its
    database's index and would accept that, but no known version sends such a snapshot.)

    Args:
        v2_text: the message's data; empty if there is no v2 store, which never happens with etcd.

    Raises:
        SnapshotCorruptError: the snapshot is corrupt.
    """

    def __init__(self, data: ByteSource, meta: SnapshotMeta, v2_text: bytes) -> None:
        self._file = EtcdFile(data)
        self._check_position(meta)
        if not v2_text:
            membership = self._merge(Membership(), meta.conf_state)
            only_members = load_or_create({}, {}, None, membership, "")
            self._cluster = ClusterPart(meta, membership, self._file.cluster_version, only_members)
            return
        try:
            facts, v2_store = decode(v2_text)
        except ValueError as error:
            raise SnapshotCorruptError(f"the message's v2 store cannot be read: {error}") from error
        membership = self._merge(facts.membership, meta.conf_state)
        version = facts.cluster_version or self._file.cluster_version
        self._cluster = ClusterPart(meta, membership, version, v2_store)

    def examine(self, is_intact: bool = False) -> Steps[None]:
        """Check the whole snapshot by reading it, one batch in each step.

        Args:
            is_intact: a checksum has shown that the file is as it was written. Rows that the sender has checked are
                then skipped, because parsing them costs as much as writing them to the database.

        Raises:
            SnapshotCorruptError: the snapshot is corrupt.
        """
        for _ in self._file.batches(self._cluster, {}, with_rows=not (is_intact and self._file.has_checked_rows)):
            yield

    def batches(self, marks: Mapping[bytes, bytes]) -> Iterator[Batch]:
        """Yield all rows and records, for :meth:`~twistedkv.storage.backend.Backend.replace`.

        Args:
            marks: additional records for ``Bucket.META``.

        Raises:
            SnapshotCorruptError: the snapshot is corrupt; may be raised after some batches.
        """
        series = {META_SERIES: self._file.series.encode()} if self._file.series else {}
        return self._file.batches(self._cluster, {**series, **marks})

    def _check_position(self, meta: SnapshotMeta) -> None:
        """Compare the database's position in the log with the message."""
        index, term = self._file.index, self._file.term
        if index != meta.index:
            where = "behind" if index < meta.index else "ahead of"
            raise SnapshotCorruptError(f"the database is at index {index}, {where} the message's {meta.index}")
        if term not in (None, meta.term):
            raise SnapshotCorruptError(f"the database is of term {term} and the message of term {meta.term}")

    def _merge(self, described: Membership, state: ConfState) -> Membership:
        """The members named in the message, with their details from the JSON and the database."""
        stored = self._file.members()
        members = {}
        for member_id in (*state.voters, *state.learners):
            also = stored.get(member_id)
            member = described.members.get(member_id, also)
            if member is None or not member.peer_urls:
                raise SnapshotCorruptError(
                    f"member {member_id:x} is in the message, but neither in the JSON nor in the database"
                )
            if also is not None:
                name, client_urls = member.name or also.name, member.client_urls or also.client_urls
                member = replace(member, name=name, client_urls=client_urls)
            members[member_id] = member
        for member_id in sorted(described.members.keys() - members.keys()):
            raise SnapshotCorruptError(f"member {member_id:x} is in the JSON, but not in the message")
        merged = Membership(members, self._file.removed_members() | described.removed)
        wanted = ConfState(tuple(sorted(state.voters)), tuple(sorted(state.learners)))
        if merged.conf_state() != wanted or state.voters_outgoing or state.learners_next or not state.voters:
            raise SnapshotCorruptError(f"the members differ from those in the message: {state}")
        if both := sorted(merged.removed & members.keys()):
            raise SnapshotCorruptError(f"member {both[0]:x} is listed as both current and removed")
        return merged
