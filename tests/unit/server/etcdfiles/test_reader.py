"""Reading another member's snapshot: conversion and checks."""

from collections.abc import Callable
from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.storage.etcdfiles import (
    MEMBERSHIP,
    META,
    NEW,
    ROWS,
    A,
    B,
    Buckets,
    buckets,
    encode_row,
    number,
    revision,
    written,
)
from tests.support.v2.trees import START_NS, change_tree, content, text_of, told
from twistedkv.config.load import load_config
from twistedkv.pb.auth_pb2 import Role, User
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.lease_pb2 import Lease
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmMember
from twistedkv.raft.messages import ConfState, SnapshotMeta
from twistedkv.scheduling.slices import at_once
from twistedkv.server.etcdfiles import database as etcdfile
from twistedkv.server.etcdfiles.bbolt import LEAF_BYTES, PAGE_BYTES
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.server.etcdfiles.reader import SnapshotReader
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, META_INSTALLED, LoadedState
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.v2.records import META_DIRECTORY_INDEX
from twistedkv.state.v2.text import decode, encode
from twistedkv.state.v2.tree import V2Store
from twistedkv.storage.backend import MAX_MAIN, SUB_MASK, Batch, Bucket, pack
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE, META_REVISION


def reader(contents: Buckets, meta: SnapshotMeta = META, text: bytes | None = None) -> SnapshotReader:
    """A reader for a file with these buckets."""
    data = written(dict(sorted(contents.items())))
    return SnapshotReader(data, meta, text_of(MEMBERSHIP, "3.5.0") if text is None else text)


def installed(source: SnapshotReader) -> MemoryBackend:
    """A database after installing a snapshot."""
    backend = MemoryBackend()
    backend.write(Batch([put(1, b"old")], {(bucket, b"old"): b"old" for bucket in Bucket}))
    backend.replace(source.batches({b"mark": b"ours"}))
    return backend


class ContentTests(SynchronousTestCase):
    """The converted content."""

    def test_every_bucket(self) -> None:
        """Rows and records are in the right buckets, and index and compaction in our metadata."""
        backend = installed(reader(buckets()))
        self.assertEqual(backend.scan(0, EVERYTHING, 100), ROWS)
        alarm = AlarmMember(memberID=A.id, alarm=NOSPACE).SerializeToString()
        for bucket, records in {
            Bucket.ALARMS: {alarm: b""},
            Bucket.AUTH: buckets()[b"auth"],
            Bucket.AUTH_USERS: buckets()[b"authUsers"],
            Bucket.AUTH_ROLES: buckets()[b"authRoles"],
            Bucket.CLUSTER: buckets()[b"cluster"],
            Bucket.LEASES: buckets()[b"lease"],
            Bucket.MEMBERS: {b"a1": A.to_json(), b"b2": B.to_json(), b"c3": NEW.to_json()},
            Bucket.MEMBERS_REMOVED: {b"7": b"removed"},
            Bucket.META: {
                META_REVISION: b"7",
                META_COMPACTED: b"4",
                META_COMPACTION_DONE: b"3",
                META_APPLIED_INDEX: b"42",
                META_APPLIED_TERM: b"3",
                META_DIRECTORY_INDEX: b"7",
                META_INSTALLED: b"42",
                b"mark": b"ours",
            },
        }.items():
            self.assertEqual(backend.records(bucket), records, bucket)

    def test_the_state_that_is_loaded(self) -> None:
        """Keys, leases, alarms, members and version can be loaded."""
        loaded = load_state(installed(reader(buckets())), load_config({"data-dir": "d"}, {}))
        store = loaded.store
        self.assertEqual((store.revision, store.compacted, sorted(store.index)), (7, 4, [b"a", b"\xff\x00"]))
        self.assertEqual(
            [(each.id, each.ttl_s, each.remaining_ttl_s) for each in loaded.lessor], [(119, 60, 20), (-5, 90, 0)]
        )
        self.assertEqual(loaded.lessor.keys(0x77), frozenset())  # a was put again without it
        self.assertTrue(loaded.alarms.raised(NOSPACE))
        self.assertEqual(loaded.membership.members, MEMBERSHIP.members)
        self.assertEqual((loaded.cluster_version, loaded.downgrade.target), ("3.5.0", "3.4.0"))
        self.assertEqual((loaded.applied_meta, loaded.installed, loaded.compaction_done), (META, 42, 3))

    def test_never_compacted_and_empty(self) -> None:
        """An empty cluster stays empty."""
        contents: Buckets = {name: {} for name in buckets()} | {b"meta": {b"consistent_index": number(42)}}
        source = reader(contents)
        loaded = load_state(installed(source), load_config({"data-dir": "d"}, {}))
        self.assertEqual((loaded.store.revision, loaded.store.compacted, loaded.compaction_done), (1, -1, -1))
        self.assertEqual(loaded.membership.members, MEMBERSHIP.members)

    def test_all_of_the_last_revisions_may_be_compacted_away(self) -> None:
        """If the last rows were compacted, the revision is that of the compaction (etcd kvstore.go, restore)."""
        contents = buckets()
        contents[b"key"] = {key: value for key, value in contents[b"key"].items() if key < revision(5)}
        contents[b"meta"][b"finishedCompactRev"] = contents[b"meta"][b"scheduledCompactRev"] = revision(9)
        loaded = load_state(installed(reader(contents)), load_config({"data-dir": "d"}, {}))
        self.assertEqual((loaded.store.revision, loaded.store.compacted, loaded.compaction_done), (9, 9, 9))

    def test_etcd_3_4(self) -> None:
        """Databases before 3.5 have neither a term nor a downgrade record."""
        contents = buckets()
        del contents[b"meta"][b"term"], contents[b"meta"][b"confState"], contents[b"cluster"][b"downgrade"]
        backend = installed(reader(contents))
        self.assertEqual(backend.scan(0, EVERYTHING, 100), ROWS)
        self.assertEqual(backend.records(Bucket.META)[META_APPLIED_TERM], b"%d" % META.term)
        self.assertEqual(backend.records(Bucket.CLUSTER), {b"clusterVersion": b"3.5.0"})

    def test_unknown_content(self) -> None:
        """Unknown buckets and metadata of later versions are ignored."""
        contents = buckets() | {b"test": {b"a": b"b"}, b"\xff": {}}
        contents[b"meta"][b"storageVersion"] = b"3.6.0"
        with_unknown, without = installed(reader(contents)), installed(reader(buckets()))
        self.assertEqual(with_unknown.scan(0, EVERYTHING, 100), ROWS)
        self.assertEqual(list(map(with_unknown.records, Bucket)), list(map(without.records, Bucket)))

    def test_batches_are_bounded(self) -> None:
        """Batches have limited rows, records and bytes, except that the last item may exceed the limit."""
        contents = buckets()
        contents[b"key"] = {revision(n): encode_row(put(n, b"k%d" % n, bytes(n % 700))) for n in range(2, 3_000)}
        contents[b"lease"] = {number(n): Lease(ID=n, TTL=60).SerializeToString() for n in range(1, 500)}
        for rows, most_bytes in ((64, 1 << 20), (2_000, 20_000)):
            self.patch(etcdfile, "BATCH_ROWS", rows)
            self.patch(etcdfile, "BATCH_BYTES", most_bytes)
            batches = list(reader(contents).batches({}))
            self.assertEqual(sum(len(batch.rows) for batch in batches), 2_998)
            for batch in batches:
                self.assertLessEqual(len(batch.rows), rows)
                self.assertLessEqual(len(batch.records), rows + 20)  # our marks are among them
                self.assertLessEqual(sum(len(row.key) + len(row.value) for row in batch.rows), most_bytes + LEAF_BYTES)


class V2StoreTests(SynchronousTestCase):
    """The v2 store in the message."""

    def loaded(self, source: SnapshotReader) -> LoadedState:
        """The state loaded after installing a snapshot."""
        return load_state(installed(source), load_config({"data-dir": "d"}, {}))

    def test_a_store_with_keys(self) -> None:
        """Tree, history and index are stored, including invalid UTF-8 and expiry times."""
        tree = store_with_keys()
        state = self.loaded(reader(buckets(), text=encode(tree)))
        self.assertEqual(content(state.v2), content(tree))
        self.assertEqual(told(state.v2.hub.history), told(tree.hub.history))
        self.assertEqual((state.v2.index, state.v2.changed), (tree.index, set()))
        self.assertEqual(state.v2.first_end_ns, tree.first_end_ns)

    def test_what_is_larger_than_a_batch(self) -> None:
        """Nodes and events are also split into batches."""
        tree = store_with_keys()
        for place in range(1_500):
            tree.set(f"/1/{place}", False, "v" * 100)
        self.patch(etcdfile, "BATCH_BYTES", 20_000)
        source = reader(buckets(), text=encode(tree))
        batches = list(source.batches({}))
        self.assertGreater(len(batches), 15)
        for batch in batches:
            nodes = [value for (bucket, _), value in batch.records.items() if bucket is Bucket.DIRECTORY and value]
            self.assertLessEqual(sum(map(len, nodes)), 21_000)
        self.assertEqual(content(self.loaded(source).v2), content(tree))

    def test_a_message_without_a_text(self) -> None:
        """Without a v2 store, one is created from the members."""
        state = self.loaded(reader(buckets(), text=b""))
        self.assertEqual(state.v2.index, 6)
        self.assertEqual(state.membership.members.keys(), MEMBERSHIP.members.keys())
        self.assertIsNotNone(state.v2.node("/0/members/a1/attributes"))

    def test_damage(self) -> None:
        """A malformed tree is refused before anything is changed."""
        tree = store_with_keys()
        text = encode(tree).replace(b'"ExpireTime":"2', b'"ExpireTime":"x', 1)
        error = self.assertRaises(SnapshotCorruptError, reader, buckets(), text=text)
        self.assertIn("the message's v2 store cannot be read: 'x", str(error))


def store_with_keys() -> V2Store:
    """A cluster's v2 store with clients' keys, one of which expires."""
    _, tree = decode(text_of(MEMBERSHIP, "3.5.0"))
    dice = Random(11)
    for _ in range(300):
        change_tree(tree, dice)
    tree.set("/1/ends", False, "\udcff", START_NS)
    return tree


def members_of(source: SnapshotReader) -> Membership:
    """The members after installing a snapshot."""
    backend = installed(source)
    return Membership.from_records(backend.records(Bucket.MEMBERS), backend.records(Bucket.MEMBERS_REMOVED))


class MemberTests(SynchronousTestCase):
    """JSON, database and message may have different information about members."""

    def merged(self, contents: Buckets, told: Membership | None) -> dict[int, MemberInfo]:
        """The resulting members."""
        text = b"" if told is None else text_of(told, "")
        return members_of(reader(contents, text=text)).members

    def test_the_text_has_more(self) -> None:
        """Client URLs, which the database of 3.5.1 lacks, come from the JSON."""
        self.assertEqual(self.merged(buckets(), MEMBERSHIP), MEMBERSHIP.members)

    def test_the_database_has_more(self) -> None:
        """Whatever the JSON lacks comes from the database."""
        contents = buckets()
        contents[b"members"] = {b"%x" % each.id: each.to_json() for each in (A, B, NEW)}
        bare = Membership({each: MemberInfo(each, ("http://192.0.2.9:1",)) for each in (A.id, B.id)})
        found = self.merged(contents, bare)
        self.assertEqual(found[A.id], MemberInfo(A.id, ("http://192.0.2.9:1",), A.name, A.client_urls))
        self.assertEqual(found[NEW.id], NEW)
        self.assertEqual(self.merged(contents, None), MEMBERSHIP.members)

    def test_the_text_is_right(self) -> None:
        """The JSON has priority over outdated learners and removed members in the database of 3.5."""
        contents = buckets()
        contents[b"members"][b"b2"] = MemberInfo(B.id, B.peer_urls, is_learner=True).to_json()
        contents[b"members"][b"7"] = MemberInfo(7, ("http://192.0.2.7:2380",)).to_json()
        self.assertEqual(self.merged(contents, MEMBERSHIP), MEMBERSHIP.members)

    def test_who_was_removed(self) -> None:
        """Removed members from both sources are combined."""
        told = Membership(MEMBERSHIP.members, [8])
        self.assertEqual(members_of(reader(buckets(), text=text_of(told, ""))).removed, {7, 8})

    def test_the_version(self) -> None:
        """The cluster version comes from the JSON, or else from the database."""
        for text, wanted in ((text_of(MEMBERSHIP, "3.4.0"), b"3.4.0"), (text_of(MEMBERSHIP, ""), b"3.5.0")):
            records = installed(reader(buckets(), text=text)).records(Bucket.CLUSTER)
            self.assertEqual(records[b"clusterVersion"], wanted)

    def test_members_that_do_not_agree_with_the_message(self) -> None:
        """Members that contradict the message are refused."""
        for state, text in (
            (
                ConfState((A.id, B.id, 9), (NEW.id,)),
                "member 9 is in the message, but neither in the JSON nor in the database",
            ),
            (ConfState((A.id,), (NEW.id,)), "member b2 is in the JSON, but not in the message"),
            (ConfState((A.id, B.id, NEW.id)), "the members differ from those in the message"),
            (ConfState((A.id,), (B.id, NEW.id)), "the members differ from those in the message"),
            (ConfState((A.id, B.id), (NEW.id,), (A.id,)), "the members differ from those in the message"),
            (ConfState(), "member a1 is in the JSON, but not in the message"),
        ):
            error = self.assertRaises(SnapshotCorruptError, reader, buckets(), META._replace(conf_state=state))
            self.assertIn(text, str(error))
        error = self.assertRaises(
            SnapshotCorruptError, reader, buckets(), text=text_of(Membership(MEMBERSHIP.members, [A.id]), "")
        )
        self.assertEqual(str(error), "member a1 is listed as both current and removed")
        error = self.assertRaises(SnapshotCorruptError, reader, buckets(), text=b"{}")
        self.assertEqual(str(error), "the message's v2 store cannot be read: it has no root")


def change(bucket: bytes, key: bytes, value: bytes | None) -> Callable[[Buckets], object]:
    """Change a record of a bucket; None deletes it."""

    def apply(contents: Buckets) -> None:
        if value is None:
            del contents[bucket][key]
        else:
            contents[bucket][key] = value

    return apply


def pair(key: bytes = b"k", create_revision: int = 8, mod_revision: int = 8, version: int = 1) -> bytes:
    """A key-value pair, by default put at revision 8."""
    made = KeyValue(key=key, create_revision=create_revision, mod_revision=mod_revision, version=version)
    return made.SerializeToString()


DAMAGES = {
    "the database has no bucket lease": lambda contents: contents.pop(b"lease"),
    "bucket meta: consistent_index has 0 bytes": change(b"meta", b"consistent_index", None),
    "bucket meta: consistent_index has 7 bytes": change(b"meta", b"consistent_index", bytes(7)),
    "the database is at index 41, behind the message's 42": change(b"meta", b"consistent_index", number(41)),
    "the database is at index 43, ahead of the message's 42": change(b"meta", b"consistent_index", number(43)),
    "the database is of term 2 and the message of term 3": change(b"meta", b"term", number(2)),
    "bucket meta: term has 1 bytes": change(b"meta", b"term", b"3"),
    "bucket meta: finishedCompactRev is not a revision": change(b"meta", b"finishedCompactRev", bytes(16)),
    "bucket meta: scheduledCompactRev is not a revision": change(
        b"meta", b"scheduledCompactRev", revision(MAX_MAIN + 1)
    ),
    "bucket key: 0102 is not a revision": change(b"key", b"\x01\x02", pair()),
    f"bucket key: {revision(8, mark=b'x').hex()} is not a revision": change(b"key", revision(8, mark=b"x"), pair()),
    "is not a valid revision: 0, 0": change(b"key", revision(0), pair()),
    f"is not a valid revision: {MAX_MAIN + 1}, 0": change(b"key", revision(MAX_MAIN + 1), pair()),
    f"is not a valid revision: 8, {SUB_MASK + 1}": change(b"key", revision(8, SUB_MASK + 1), pair()),
    f"bucket key: {revision(7, mark=b't').hex()} is duplicated": change(b"key", revision(7, mark=b"t"), pair()),
    f"bucket key: {revision(8).hex()} cannot be read": change(b"key", revision(8), b"\xff"),
    "has no key": change(b"key", revision(8), pair(key=b"")),
    f"bucket key: {revision(8).hex()} contradicts itself": change(b"key", revision(8), pair(mod_revision=7)),
    f"bucket key: {revision(9).hex()} contradicts itself": change(b"key", revision(9), pair()),
    f"bucket key: {revision(10).hex()} contradicts itself": change(
        b"key", revision(10), pair(mod_revision=10, create_revision=11)
    ),
    f"bucket key: {revision(11).hex()} contradicts itself": change(
        b"key", revision(11), pair(mod_revision=11, version=0)
    ),
    f"bucket lease: {number(0x77).hex()} cannot be read": change(b"lease", number(0x77), b"\xff"),
    f"bucket lease: {number(0x77).hex()} holds lease 0": change(b"lease", number(0x77), b""),
    f"bucket lease: {number(9).hex()} holds lease 8": change(b"lease", number(9), Lease(ID=8).SerializeToString()),
    "bucket alarm: ff cannot be read": change(b"alarm", b"\xff", b""),
    "bucket auth: 61757468456e61626c6564 cannot be read: it has 0 bytes": change(b"auth", b"authEnabled", b""),
    "bucket authUsers: 61 cannot be read: it holds another user": change(
        b"authUsers", b"a", User(name=b"b").SerializeToString()
    ),
    "bucket authUsers: 62 cannot be read": change(b"authUsers", b"b", b"\xff"),
    "bucket authRoles: 61 cannot be read: it holds another role": change(
        b"authRoles", b"a", Role(name=b"b").SerializeToString()
    ),
    "bucket cluster: 646f776e6772616465 cannot be read": change(b"cluster", b"downgrade", b"[]"),
    f"bucket cluster: {b'twistedkvQuotas/user'.hex()} cannot be read": change(
        b"cluster", b"twistedkvQuotas/user", b"\xff"
    ),
    "bucket members: 6131 cannot be read": change(b"members", b"a1", b"{}"),
    "bucket members: 6131 describes member b2": change(b"members", b"a1", B.to_json()),
    "bucket members_removed: 30 cannot be read": change(b"members_removed", b"0", b""),
    "bucket members_removed: 3037 cannot be read": change(b"members_removed", b"07", b""),
}


class DamageTests(SynchronousTestCase):
    """Damaged snapshots."""

    def test_each_damage_is_named(self) -> None:
        """Every kind of damage raises the same error, with a one-line description."""
        for text, damage in DAMAGES.items():
            contents = buckets()
            damage(contents)
            with self.assertRaises(SnapshotCorruptError) as caught:
                at_once(reader(contents).examine())
            self.assertIn(text, str(caught.exception))
            self.assertEqual(len(str(caught.exception).splitlines()), 1)

    def test_a_version_that_is_no_text(self) -> None:
        """A malformed version is only refused if it is needed."""
        contents = buckets()
        contents[b"cluster"][b"clusterVersion"] = b"\xff"
        at_once(reader(contents).examine())
        error = self.assertRaises(SnapshotCorruptError, reader, contents, text=text_of(MEMBERSHIP, ""))
        self.assertIn("cannot be read", str(error))

    def test_keys_that_do_not_ascend(self) -> None:
        """Unsorted keys are detected."""
        data = bytearray(written(buckets()))
        at = data.index(revision(5))
        data[at : at + 17] = revision(1)
        source = SnapshotReader(bytes(data), META, text_of(MEMBERSHIP, ""))
        error = self.assertRaises(SnapshotCorruptError, at_once, source.examine())
        self.assertEqual(str(error), f"bucket key: {revision(1).hex()} does not come after {revision(2, 1).hex()}")

    def test_a_cut_file(self) -> None:
        """A truncated file is refused before anything is read."""
        data = written(buckets())
        for size in (0, 100, PAGE_BYTES, len(data) // 2, len(data) - PAGE_BYTES, len(data) - 1):
            error = self.assertRaises(SnapshotCorruptError, SnapshotReader, data[:size], META, b"")
            self.assertIn("the database is damaged: ", str(error))
        self.assertIn(f"the file ends after {len(data) - 1} of {len(data)} bytes", str(error))

    def test_the_database_is_not_touched(self) -> None:
        """Damage found in the middle leaves the database unchanged."""
        contents = buckets()
        contents[b"key"][revision(9)] = b"\xff"
        backend = MemoryBackend()
        backend.write(Batch([put(1, b"old")]))
        self.assertRaises(SnapshotCorruptError, backend.replace, reader(contents).batches({}))
        self.assertEqual(backend.scan(0, EVERYTHING, 10), [put(1, b"old")])

    @given(st.data())
    @examples(60)
    def test_any_damage_is_noticed_or_harmless(self, data: st.DataObject) -> None:
        """After random changes of bytes, the snapshot is refused or gives a working state."""
        damaged = bytearray(written(buckets()))
        for _ in range(data.draw(st.integers(1, 4))):
            page = data.draw(st.integers(0, len(damaged) // PAGE_BYTES - 1))
            damaged[page * PAGE_BYTES + data.draw(st.integers(0, 400))] = data.draw(st.integers(0, 255))
        try:
            backend = installed(SnapshotReader(bytes(damaged), META, text_of(MEMBERSHIP, "")))
        except SnapshotCorruptError as error:
            self.assertEqual(len(str(error).splitlines()), 1)
        else:
            loaded = load_state(backend, load_config({"data-dir": "d"}, {}))
            self.assertEqual(loaded.membership.conf_state(), META.conf_state)
            rows = backend.scan(0, EVERYTHING, 100)
            self.assertTrue(all(row.revision < pack(loaded.store.revision + 1) for row in rows))
