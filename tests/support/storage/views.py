"""The views show what the member has stored, in every database alike."""

from random import Random

from tests.support.storage.databases import WithBackend, with_unix_times
from tests.support.storage.migrations import WITHOUT_FIELDS
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.lease import StoredLease, encode_record, record_key
from twistedkv.state.v2.records import record_changes
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import Batch, Bucket, RevisionRow, main_of
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, put, tombstone
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.undated import UndatedRange, undated_records
from twistedkv.storage.sql import schema

# Bytes at the limits of what UTF-8 allows in each position.
EDGES = bytes.fromhex("00 01 41 5c 7f 80 8f 90 9f a0 bf c0 c1 c2 df e0 e1 ec ed ee ef f0 f1 f3 f4 f5 f8 fc ff")
# Characters at the limits of each length and beside the surrogates, and some that SQLite decodes as others.
CHARACTERS = "\x01\x7f\x80\u07ff\u0800\ud7ff\ue000\ufffd\ufffe\uffff\U00010000\U0010fffe\U0010ffffäж\\"


def shown(data: bytes) -> str:
    """Bytes as the views show them."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = "\0"
    return "\\x" + data.hex() if "\0" in text else text


class ViewCases(WithBackend):
    """A mixin with the tests for each database."""

    def test_text(self) -> None:
        """Keys and values are text exactly if Python can decode them, and they have no zero bytes."""
        random = Random(21)
        strings = {bytes(random.choices(EDGES, k=random.randint(0, 6))) for _ in range(4_000)}
        strings |= {"".join(random.choices(CHARACTERS, k=4)).encode() for _ in range(1_000)}
        strings |= {random.randbytes(8) for _ in range(1_000)}
        strings |= {"köln".encode() * 10_000, "köln".encode() * 10_000 + b"\xff", bytes(range(1, 256)), b"\\x00"}
        strings |= {b"\xed\xa0\x80", b"\xed\xbf\xbf", "\ud7ffn\u06b0".encode(), "\u036e".encode()}
        values = sorted(strings)
        self.backend.write(Batch([put(main, b"key", value) for main, value in enumerate(values, 2)]))
        found = self.select("SELECT value FROM history ORDER BY revision")
        for value, (text,) in zip(values, found, strict=True):
            self.assertEqual(text, shown(value))

    def test_any_history(self) -> None:
        """However far the index by key lags behind, the views have the same keys and revisions as the backend."""
        random = Random(21)
        reference = MemoryBackend()
        keys = [b"", b"a", b"a\0", b"b", b"\xff", b"c" * 1100, b"c" * 1100 + b"d"]
        last = 1
        for _ in range(30):
            first, last = last + 1, last + random.randint(1, 4)
            rows = [
                self._change(random, main, sub, key)
                for main in range(first, last + 1)
                for sub, key in enumerate(random.sample(keys, 2))
            ]
            for backend in (self.backend, reference):
                backend.write(Batch(rows))
            if random.random() < 0.2:
                self.backend.range_at(b"a", None, EVERYTHING)  # completes the index
            if random.random() < 0.2:
                for backend in (self.backend, reference):
                    backend.compact(last - 5, 0, 1_000)
            self._compare(reference)

    def _change(self, random: Random, main: int, sub: int, key: bytes) -> RevisionRow:
        if random.random() < 0.3:
            return tombstone(main, key, sub=sub)
        return put(main, key, b"%d" % main, sub=sub, version=random.randint(1, 5))

    def _compare(self, reference: MemoryBackend) -> None:
        live = [
            (shown(row.key), row.value.decode(), row.create_revision, main_of(row.revision), row.version)
            for row in reference.range_at(b"", FROM_KEY, EVERYTHING)
            if row.key
        ]
        columns = "key, value, create_revision, mod_revision, version"
        self.assertCountEqual(self.select(f"SELECT {columns} FROM keys"), live)
        left = [
            (shown(row.key), None if row.tombstone else row.value.decode(), main_of(row.revision), row.tombstone)
            for row in reference.scan(0, EVERYTHING, 10_000)
            if row.key
        ]
        self.assertCountEqual(self.select("SELECT key, value, revision, deleted FROM history"), left)

    def test_times(self) -> None:
        """The time of a revision is the second that it was reached in, and unknown before the first second."""
        self.backend.write(
            Batch([put(main, b"key%d" % main) for main in range(2, 8)], {(Bucket.META, b"revision"): b"7"})
        )
        self.set_times({4: 1_000_000_000, 6: 1_000_000_060})
        wanted = [None, None, *[1_000_000_000] * 2, *[1_000_000_060] * 2]
        for view, order in {"history": "revision", "keys": "mod_revision"}.items():
            time = "time" if view == "history" else "mod_time"
            found = with_unix_times(self.select(f"SELECT {time} FROM {view} ORDER BY {order}"))
            self.assertEqual([each for (each,) in found], wanted)
        self.assertEqual(with_unix_times(self.select("SELECT * FROM store")), [(7, 1_000_000_060, None, None)])

    def test_undated_revisions(self) -> None:
        """Their time is NULL, and not that of the revision before."""
        undated = undated_records([UndatedRange(3, 4, 0), UndatedRange(10, 11, 1_000_000_060)])
        records = {(Bucket.META, key): value for key, value in {b"revision": b"11", **undated}.items()}
        self.backend.write(Batch([put(main, b"key%d" % main) for main in range(2, 12)], records))
        self.set_times({2: 1_000_000_000})
        for view, revision, time in (("history", "revision", "time"), ("keys", "mod_revision", "mod_time")):
            found = self.select(f"SELECT {revision} FROM {view} WHERE {time} IS NULL ORDER BY {revision}")
            self.assertEqual(found, [(3,), (4,), (10,), (11,)])
        self.assertEqual(self.select("SELECT time FROM store"), [(None,)])

    def test_distant_times(self) -> None:
        """A second may have any number of revisions, and may be after 2038."""
        mains = [2, *(8**power for power in range(1, 9))]
        self.backend.write(Batch([put(main, b"key") for main in mains]))
        self.set_times({1: 1, 2: 2**32, mains[-1] + 1: 2**32 + 1})
        self.assertEqual(with_unix_times(self.select("SELECT time FROM history")), [(2**32,)] * len(mains))

    def test_leases(self) -> None:
        """All possible ids and TTLs are decoded, and have the same form as in the other views."""
        ids = [1, 127, 128, 2**31, 2**56 - 1, 2**56, 2**63 - 1, -1, -(2**63)]
        ttls = [1, 127, 128, 16_383, 16_384, 9_000_000_000]
        leases = [StoredLease(lease, ttls[place % len(ttls)], place % 2 * 300) for place, lease in enumerate(ids)]
        records: dict[tuple[Bucket, bytes], bytes | None] = {
            (Bucket.LEASES, record_key(lease.id)): encode_record(lease) for lease in leases
        }
        self.backend.write(
            Batch([put(main, b"key%d" % main, lease=lease) for main, lease in enumerate(ids, 2)], records)
        )
        wanted = [(f"{lease.id & 2**64 - 1:016x}", lease.ttl_s) for lease in leases]
        self.assertCountEqual(self.select("SELECT id, ttl FROM leases"), wanted)
        self.assertEqual(self.select("SELECT lease FROM keys ORDER BY mod_revision"), [(lease,) for lease, _ in wanted])

    def test_directory(self) -> None:
        """The view has the keys of the v2 API, long and binary ones, too, but not the cluster's own nodes."""
        store = V2Store(V2Hub())
        long = "/" + "n" * 2_000
        store.create("/0/members/a", False, "internal")
        store.create("/1/sub/key", False, "välue", 1_000_000_000 * 10**9 + 5)
        store.create("/1" + long, False, "")
        store.create("/1/b\udcff", False, "b\udcff")
        records: dict[tuple[Bucket, bytes], bytes | None] = {}
        record_changes(store, lambda bucket, key, value: records.update({(bucket, key): value}))
        self.backend.write(Batch(records=records))
        self.assertCountEqual(
            with_unix_times(self.select("SELECT * FROM directory")),
            [
                ("/sub", None, True, 2, 2, None),
                ("/sub/key", "välue", False, 2, 2, 1_000_000_000),
                (long, "", False, 3, 3, None),
                ("\\x2f62ff", "\\x62ff", False, 4, 4, None),
            ],
        )

    def test_members(self) -> None:
        """A member that has not started yet has no name."""
        members = [
            MemberInfo(2**64 - 1, ("http://a:1", "http://b:1"), "Zoë", ("http://a:2",)),
            MemberInfo(1, ("http://c:1",), is_learner=True),
        ]
        self.backend.write(Batch(records={(Bucket.MEMBERS, b"%x" % member.id): member.to_json() for member in members}))
        self.assertCountEqual(
            self.select("SELECT * FROM members"),
            [
                ("ffffffffffffffff", "Zoë", "http://a:1,http://b:1", "http://a:2", False),
                ("1", None, "http://c:1", None, True),
            ],
        )

    def test_changed_records(self) -> None:
        """The columns follow a record that is replaced, also by one that is damaged."""
        for record, ttl in (
            (encode_record(StoredLease(1, 5)), 5),
            (encode_record(StoredLease(1, 6)), 6),
            (b"\xff", None),
        ):
            self.backend.write(Batch(records={(Bucket.LEASES, record_key(1)): record}))
            self.assertEqual(self.select("SELECT ttl FROM leases"), [(ttl,)])

    def test_exact_comparison(self) -> None:
        """A condition on a key tells capitals and trailing spaces apart."""
        self.backend.write(Batch([put(2, b"a"), put(3, b"A"), put(4, b"a ")]))
        self.assertEqual(self.select("SELECT mod_revision FROM keys WHERE key = 'a'"), [(2,)])

    def test_earlier_schemas(self) -> None:
        """A migration fills the columns of all records, a few at a time, and leaves the records as they are."""
        self.patch(schema, "MIGRATED_RECORDS", 2)
        store = V2Store(V2Hub())
        store.create("/1/sub/" + "n" * 2_000, False, "value", 10**18)
        batch = Batch(records={(Bucket.LEASES, record_key(n)): encode_record(StoredLease(n, n)) for n in range(1, 6)})
        batch.records[Bucket.MEMBERS, b"1"] = MemberInfo(1, ("http://a:1",), "a").to_json()
        record_changes(store, lambda bucket, key, value: batch.records.update({(bucket, key): value}))
        self.backend.write(batch)

        def content() -> list[object]:
            views = [self.select(f"SELECT * FROM {view} ORDER BY 1") for view in ("leases", "directory", "members")]
            return [*views, *map(self.backend.records, Bucket)]

        wanted = content()
        views = [f"DROP VIEW {name}" for (name,) in self.select("SELECT name FROM view_queries")]
        renames = [f"ALTER TABLE bucket_{bucket.value} RENAME TO {bucket.value}" for bucket in Bucket]
        for version, statements in {4: [], 3: [], 2: renames}.items():
            self.backend.close()
            self.execute(*views, "DELETE FROM view_queries", *WITHOUT_FIELDS, *statements)
            self.execute(f"UPDATE schema_version SET version = {version}")
            self.backend.open()
            self.assertEqual(content(), wanted)

    def test_maintenance(self) -> None:
        """The views are there after a replacement and a defragmentation, and do not count towards the size."""
        self.backend.write(Batch([put(2, b"old")]))
        self.backend.replace([Batch([put(2, b"new")])])
        while not self.backend.defragment():
            pass
        self.assertGreater(self.backend.size().total, 0)
        self.assertEqual(self.select("SELECT key FROM keys"), [("new",)])

    def test_upgrade(self) -> None:
        """A release with other views replaces them."""
        self.backend.close()
        self.execute(
            "DROP VIEW store",
            "CREATE VIEW store AS SELECT revision FROM revisions",
            "UPDATE view_queries SET query = 'old' WHERE name = 'store'",
        )
        self.backend.open()
        self.backend.write(Batch(records={(Bucket.META, b"revision"): b"7", (Bucket.META, b"compact_revision"): b"5"}))
        self.assertEqual(self.select("SELECT * FROM store"), [(7, None, 5, None)])
