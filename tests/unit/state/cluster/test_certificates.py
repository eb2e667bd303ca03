"""The registry of certificates, as part of the state."""

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.state.appliers import new_applier
from twistedkv.pb.certificates_pb2 import CLIENTS, Authority, Issued, Progress, Record
from twistedkv.state.cluster.certificates import CertificateRegistry, RegistryChangedError, revocation
from twistedkv.state.cluster.levels import CERTIFICATE_REGISTRY, level_entry
from twistedkv.storage.backend import Bucket

SHOP = Issued(key="aa", name="shop")


class RegistryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.registry = CertificateRegistry()
        self.stored = {b"clusterVersion": b"3.5.0"}

    def write(self, bucket: Bucket, key: bytes, value: bytes | None) -> None:
        self.assertIs(bucket, Bucket.CLUSTER)
        if value is None:
            del self.stored[key]
        else:
            self.stored[key] = value

    def change(self, *records: Record) -> None:
        self.registry.apply(self.registry.entry(records).range, self.write)

    def test_conflicts(self) -> None:
        """A change fails as a whole if one of its records was changed first, but not if another one was."""
        late = self.registry.entry([Record(authority=Authority(stage=CLIENTS)), Record(issued=SHOP)])
        other = self.registry.entry([Record(issued=Issued(key="bb"))])
        self.change(revocation(SHOP))
        self.assertRaises(RegistryChangedError, self.registry.apply, late.range, self.write)
        self.assertEqual((self.registry.authority, self.registry.changes), (Authority(), 1))
        self.registry.apply(other.range, self.write)
        self.assertEqual((self.registry.issued("bb"), self.registry.revoked), (Issued(key="bb"), {"aa"}))

    def test_records_are_a_copy_with_the_stored_keys(self) -> None:
        """The returned records have the keys under which they are stored, and do not follow later changes."""
        self.change(Record(issued=SHOP))
        records = self.registry.records()
        self.change(revocation(SHOP))
        self.assertEqual(list(records.values()), [Record(version=1, issued=SHOP)])
        self.assertLess(records.keys(), self.stored.keys())

    def test_reload_and_snapshot(self) -> None:
        """The stored records give the same registry, with the same versions, which replaces an older one."""
        authority, progress, gone = Authority(stage=CLIENTS), Progress(member=1, keys=["cc"]), Issued(key="bb")
        self.change(Record(authority=authority), Record(progress=progress), revocation(SHOP), Record(issued=gone))
        older = CertificateRegistry(self.stored | {})
        self.change(Record(issued=gone, is_deleted=True), revocation(Issued(key="dd")))
        older.restore(CertificateRegistry(self.stored))
        self.assertEqual((older.authority, older.progress(1), older.issued("bb")), (authority, progress, None))
        self.assertEqual((older.revoked, older.changes), ({"aa", "dd"}, 1))
        self.assertEqual(older.entry([Record(issued=SHOP)]), self.registry.entry([Record(issued=SHOP)]))

    def test_removed_member(self) -> None:
        """A removal revokes the keys that the member got or has reported, except those that another member uses."""
        owners = {"own": 1, "shared": 1, "copied": 2, "other": 2, "joining": 3, "client": 0}
        self.change(*(Record(issued=Issued(key=key, member=member)) for key, member in owners.items()))
        self.change(Record(progress=Progress(member=1, keys=["shared", "copied"])))
        self.change(Record(progress=Progress(member=2, keys=["shared", "other"])))
        self.registry.remove_member(1, [2, 3], self.write)
        self.registry.remove_member(3, [2], self.write)
        stored = CertificateRegistry(self.stored)
        self.assertEqual((stored.revoked, stored.progress(1)), ({"own", "copied", "joining"}, Progress()))

    def test_needs_its_level(self) -> None:
        """Below its feature level an entry is ignored, as earlier releases do; no entry changes the revision."""
        applier = new_applier()
        entry, revision = applier.registry.entry([Record(issued=SHOP)]), applier.store.revision
        applier.apply(entry)
        for _ in range(2):
            applier.apply(level_entry(CERTIFICATE_REGISTRY, "0" * 16))
        self.assertEqual(applier.registry.all_issued(), [])
        applier.apply(entry)
        self.assertEqual((applier.registry.all_issued(), applier.store.revision), ([SHOP], revision))
