"""The part of the contract about records, which are stored by bucket and key."""

from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.contract.case import MIB, BackendCase


class RecordContract(BackendCase):
    """Tests that records are written, replaced and deleted."""

    def test_records_are_replaced_and_deleted(self) -> None:
        """Records can be replaced, and deleted with None even if they do not exist; buckets are independent."""
        meta, lease, odd = (Bucket.META, b"applied"), (Bucket.LEASES, b"applied"), (Bucket.META, b"\x00\xff")
        self.backend.write(Batch(records={meta: b"1", lease: b"", odd: b"\xff\x00"}))
        promise = "records(bucket) has to return the records of this bucket, and of no other, as they were written"
        self.assert_result(self.backend.records(Bucket.META), {b"applied": b"1", b"\x00\xff": b"\xff\x00"}, promise)
        self.assert_result(self.backend.records(Bucket.LEASES), {b"applied": b""}, promise)
        self.backend.write(Batch(records={meta: b"2", lease: None, (Bucket.ALARMS, b"none"): None}))
        promise = "write() has to replace the record of a key that has one, and to delete it if the new value is None"
        self.assert_result(self.backend.records(Bucket.META), {b"applied": b"2", b"\x00\xff": b"\xff\x00"}, promise)
        self.assert_result(self.backend.records(Bucket.LEASES), {}, promise)
        self.assert_result(self.backend.records(Bucket.ALARMS), {}, promise)

    def test_many_records_at_once(self) -> None:
        """A batch can write and delete many records in many buckets."""
        wanted: dict[Bucket, dict[bytes, bytes]] = {Bucket.DIRECTORY: {}, Bucket.DIRECTORY_EVENTS: {}}
        for step, count in enumerate((1, 15, 16, 17, 127, 129, 300, 700)):
            records: dict[tuple[Bucket, bytes], bytes | None] = {}
            for number in range(count):
                for bucket, kept in wanted.items():
                    key, value = b"%d" % (number * (step + 1) % 900), b"%d of %s" % (step, bucket.value.encode())
                    deletes = (number + step) % 3 == 0
                    records[bucket, key] = None if deletes else value
                    if deletes:
                        kept.pop(key, None)
                    else:
                        kept[key] = value
            self.backend.write(Batch(records=records))
            promise = "write() has to write and delete all records of a batch"
            for bucket, kept in wanted.items():
                self.assert_result(self.backend.records(bucket), kept, promise, f"{len(records)} records")
        self.assert_result(self.backend.records(Bucket.META), {}, "write() must not change other buckets")

    def test_large_records(self) -> None:
        """A key may have a thousand bytes and differ from another only in the last one; values may be large."""
        keys = [bytes(range(256)) * 3 + b"x" * 231 + last for last in (b"", b"\x00", b"\xff")]
        records = {(Bucket.DIRECTORY, key): bytes([number]) * 2 * MIB for number, key in enumerate(keys)}
        self.backend.write(Batch(records=dict(records)))
        promise = "records() has to tell keys of 1,000 bytes apart that differ only in the last one"
        found = self.backend.records(Bucket.DIRECTORY)
        self.assert_result(found, {key: value for (_, key), value in records.items()}, promise)
        self.backend.write(Batch(records={(Bucket.DIRECTORY, keys[0]): None}))
        left = self.backend.records(Bucket.DIRECTORY).keys()
        self.assert_result(sorted(left), keys[1:], "write() has to delete the record of exactly this key of 999 bytes")
