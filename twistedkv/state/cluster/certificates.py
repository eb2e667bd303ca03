"""The registry of a cluster that manages its own certificates: its CAs, the issued keys, and each member's progress.

The registry has no private keys, and no rules but two: a change is applied only if nobody has changed its records since
they were read, and the keys of a removed member are revoked. :mod:`twistedkv.app.pki.cluster` decides everything else.

Like the entry that raises the feature level, a change is logged as a range request, which etcd ignores.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from twistedkv.errors import Code, KVError
from twistedkv.pb.certificates_pb2 import Authority, Change, Issued, Progress, Record
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.storage.backend import Bucket

PREFIX: Final = b"twistedkvCertificates/"  # The prefix of the records' keys in Bucket.CLUSTER.

# The key of the range request. Its range_end is this key followed by the change.
_KEY: Final = b"\0twistedkv/certificates"

Write = Callable[[Bucket, bytes, bytes | None], None]


class RegistryChangedError(KVError):
    """A concurrent change of the same records in the certificate registry came first."""

    code, text = Code.ABORTED, "twistedkv: the certificates were changed at the same time; try again"


class CertificateRegistry:
    """The replicated records of CAs, issued keys and members' progress. Do not change the records that it returns.

    Args:
        stored: the records of ``Bucket.CLUSTER``.

    Attributes:
        changes: a counter that increases with each change.
        revoked: the IDs of the revoked keys.
    """

    def __init__(self, stored: Mapping[bytes, bytes] | None = None) -> None:
        self.changes = 0
        self._records = {
            key: Record.FromString(value) for key, value in (stored or {}).items() if key.startswith(PREFIX)
        }
        self.revoked = {issued.key for issued in self.all_issued() if issued.is_revoked}

    def restore(self, other: CertificateRegistry) -> None:
        """Take over the records of ``other``; do not use ``other`` afterwards."""
        self._records = other._records
        self.revoked = other.revoked
        self.changes += 1

    @property
    def authority(self) -> Authority:
        """The CAs; none until the registry is initialized."""
        return self._current(Record(authority=Authority())).authority

    def issued(self, key: str) -> Issued | None:
        """The record of the issued key with this ID."""
        found = self._current(Record(issued=Issued(key=key)))
        return found.issued if found.version else None

    def all_issued(self) -> list[Issued]:
        """The records of all issued keys, in an order that differs between members."""
        return [record.issued for record in self._records.values() if record.HasField("issued")]

    def records(self) -> dict[bytes, Record]:
        """All records, by their keys. Later changes of the registry do not show in them."""
        return dict(self._records)

    def progress(self, member_id: int) -> Progress:
        """What a member has reported; empty if it has reported nothing."""
        return self._current(Record(progress=Progress(member=member_id))).progress

    def has_reported(self, member_id: int) -> bool:
        """Whether a member has ever reported its progress, and so follows the registry."""
        return self.progress(member_id).member != 0

    def entry(self, records: Iterable[Record]) -> InternalRaftRequest:
        """The entry that writes these records, unless one of them is changed after this call."""
        change = Change(records=records)
        for record in change.records:
            record.version = self._current(record).version
        return InternalRaftRequest(range=RangeRequest(key=_KEY, range_end=_KEY + change.SerializeToString()))

    def apply(self, request: RangeRequest, write: Write) -> None:
        """Apply an entry; does nothing if it is any other range request.

        Raises:
            RegistryChangedError: one of the records was changed after it was read; nothing was written.
        """
        if request.key != _KEY:
            return
        records = Change.FromString(request.range_end.removeprefix(_KEY)).records
        if any(record.version != self._current(record).version for record in records):
            raise RegistryChangedError
        for record in records:
            self._write(record, write)

    def remove_member(self, member_id: int, others: Iterable[int], write: Write) -> None:
        """Revoke the keys of a member, except those that one of the ``others`` uses, too, because they were copied."""
        shared = {key for other in others for key in self.progress(other).keys}
        progress = self.progress(member_id)
        for issued in self.all_issued():
            is_of_member = issued.member == member_id or issued.key in progress.keys
            if is_of_member and issued.key not in shared:
                self._write(revocation(issued), write)
        if self.has_reported(member_id):
            self._write(Record(progress=progress, is_deleted=True), write)

    def _current(self, record: Record) -> Record:
        """The stored record about the same thing as ``record``; an empty one with version 0 if there is none."""
        return self._records.get(key_of(record)) or Record()

    def _write(self, record: Record, write: Write) -> None:
        key = key_of(record)
        self.changes += 1
        if record.is_deleted:
            self._records.pop(key, None)
            write(Bucket.CLUSTER, key, None)
            return
        record.version = self._current(record).version + 1
        self._records[key] = record
        write(Bucket.CLUSTER, key, record.SerializeToString(deterministic=True))
        if record.issued.is_revoked:
            self.revoked.add(record.issued.key)


def revocation(issued: Issued) -> Record:
    """The record that revokes a key."""
    record = Record(issued=issued)
    record.issued.is_revoked = True
    return record


def key_of(record: Record) -> bytes:
    """The key of a record in ``Bucket.CLUSTER``."""
    if record.HasField("issued"):
        return PREFIX + b"key/" + record.issued.key.encode()
    if record.HasField("progress"):
        return PREFIX + b"member/%x" % record.progress.member
    return PREFIX + b"authority"
