"""Keys, sealed values, the log, backups and temporary files."""

import os
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.encryption import MARKER, NEW, OLD, files_with, keyring, write_keys
from twistedkv.raft.messages import Entry, HardState
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.store import BackupError, DirectoryStore
from twistedkv.storage import keyring as module
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.scratch import open_content, temporary_file
from twistedkv.storage.encryption.sources import read_keyring
from twistedkv.storage.encryption.streams import opened_stream, sealed_stream
from twistedkv.storage.keyring import MissingKeyError
from twistedkv.storage.wal.files import WAL
from twistedkv.storage.wal.format import RecordType, WALContents, encode_append, sealed_append


class FormatTests(SynchronousTestCase):
    def test_nonces(self) -> None:
        """None repeats after a restart, or when the counter ends."""
        self.patch(module, "VALUES_PER_SALT", 3)
        sealed = [each.seal(b"v", b"place") for each in (keyring(OLD), keyring(OLD)) for _ in range(10)]
        self.assertEqual(len({each[12:24] for each in sealed}), 20)
        self.assertEqual({keyring(NEW, OLD).open(each, b"place") for each in sealed}, {b"v"})

    def test_a_new_key_while_the_counter_ends(self) -> None:
        """The thread that takes a new salt does not bring back the former key."""
        self.patch(module, "VALUES_PER_SALT", 1)
        changing, new, urandom = keyring(OLD), keyring(NEW), os.urandom
        changing.seal(b"v", b"place")

        def interrupted(size: int) -> bytes:
            patch.restore()
            changing.adopt(new)
            return urandom(size)

        patch = self.patch(os, "urandom", interrupted)
        self.assertEqual(new.open(changing.seal(b"v", b"place"), b"place"), b"v")

    def test_sources(self) -> None:
        """A file and a command give the same keys, and an error has nothing of their content."""
        path = Path(self.mktemp())
        self.assertRaises(BackendError, read_keyring, str(path), "")
        write_keys(path, NEW, OLD)
        path.write_bytes("# from Åsa\r\n".encode() + path.read_bytes())
        for source in ((str(path), ""), ("", f"cat {path}")):
            self.assertEqual(read_keyring(*source).ids, keyring(NEW, OLD).ids)
        for text in ("# nothing\n", "secret", f"{OLD.hex()}\nsecret=="):
            path.write_text(text)
            self.assertNotIn("secret", str(self.assertRaises(BackendError, read_keyring, str(path), "")))

    def test_log(self) -> None:
        """The entries of the log are encrypted, and need their key.

        Segments are retired only if they have a former key.
        """
        path, entries = Path(self.mktemp()), [Entry(1, 1, MARKER)]
        with closing(WAL.create(path, b"me", segment_bytes=4096, keyring=keyring(OLD))) as wal:
            wal.append(HardState(1), entries)
            wal.retire_segments()
            self.assertFalse(wal.has_retired_segments)
        self.assertEqual(files_with(path, MARKER), [])
        for wrong in (None, keyring(NEW)):
            self.assertRaises(MissingKeyError, WAL.open, path, keyring=wrong)
        wal, recovered = WAL.open(path, keyring=keyring(NEW, OLD))
        wal.retire_segments()
        self.assertTrue(wal.has_retired_segments)
        wal.close()
        self.assertEqual(recovered.entries, entries)

    def test_forged_records(self) -> None:
        """The log refuses another member's record, and a plain one after an encrypted one."""
        contents, payload = WALContents(keyring(OLD)), encode_append(HardState(1), [])
        contents.take(*sealed_append(keyring(OLD), b"", payload))
        self.assertRaises(ValueError, contents.take, *sealed_append(keyring(OLD), b"other", payload))
        self.assertRaises(ValueError, contents.take, RecordType.APPEND, payload)

    def test_backups(self) -> None:
        """Parts cannot be left out, swapped, added or taken from another backup."""
        parts, other = (list(sealed_stream(keyring(OLD), [b"a", b"", b"b"], {"ca.key": "key"})) for _ in range(2))
        head, first, a, b, end = parts
        authority: dict[str, str] = {}
        single_bytes = (bytes([each]) for each in b"".join(parts))
        self.assertEqual(b"".join(opened_stream(keyring(OLD), single_bytes, "", authority)), b"ab")
        self.assertEqual(authority, {"ca.key": "key"})
        for rest in ([a, b], [a, end], [b, a, end], [other[2], b, end], [a, b, end, a]):
            self.assertRaises(ValueError, list, opened_stream(keyring(OLD), [head, first, *rest], "", {}))
        self.assertRaises(MissingKeyError, list, opened_stream(None, parts, "", {}))

    def test_objects_are_compressed_before_encryption(self) -> None:
        """Objects are compressed before they are encrypted, and a wrong key raises BackupError."""
        (path := Path(self.mktemp())).mkdir()
        BackupArchive(DirectoryStore(path), keyring(OLD)).write("a.gz", [MARKER * 1000])
        self.assertLess((path / "a.gz").stat().st_size, 1000)
        self.assertEqual(b"".join(BackupArchive(DirectoryStore(path), keyring(OLD)).read("a.gz")), MARKER * 1000)
        self.assertRaises(BackupError, list, BackupArchive(DirectoryStore(path), keyring(NEW)).read("a.gz"))

    def test_temporary_files_are_encrypted_and_seekable(self) -> None:
        """Temporary files can be read at any offset, but only with this process's key."""
        with temporary_file(is_encrypted=True) as file:
            file.write(MARKER * 10_000)
            file.flush()
            path = Path(f"/dev/fd/{file.fileno()}")
            self.assertNotIn(MARKER, path.read_bytes())
            with open_content(path) as content:
                content.seek(len(MARKER) * 5_001)
                self.assertEqual(content.read(), MARKER * 4_999)
