"""Unpacks a snapshot that was compressed or put into an archive. The content decides, not the name of the file."""

import errno
import io
import os
import tarfile
import tempfile
import zipfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import IO, Final

from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.encryption.streams import MAGIC, opened_stream
from twistedkv.storage.keyring import Keyring, MissingKeyError

_DATABASE: Final = "bbolt"
_ENCRYPTED: Final = "encrypted"
_SIGNATURES: Final = (  # format, offset, bytes
    (_DATABASE, 16, b"\xed\xda\x0c\xed"),
    (_ENCRYPTED, 0, MAGIC),
    ("tar", 257, b"ustar"),  # This comes before the following formats, because a tar file begins with any file name.
    ("zip", 0, b"PK\x03\x04"),
    ("gzip", 0, b"\x1f\x8b"),
    ("bzip2", 0, b"BZh"),
    ("xz", 0, b"\xfd7zXZ\0"),
    ("lzma", 0, b"\x5d\0\0"),
    ("zstd", 0, b"\x28\xb5\x2f\xfd"),
    ("zstd", 0, b"\x50\x2a\x4d\x18"),  # pzstd writes this signature.
    ("lz4", 0, b"\x04\x22\x4d\x18"),
    ("7z", 0, b"7z\xbc\xaf\x27\x1c"),
    ("rar", 0, b"Rar!\x1a\x07"),
    ("age", 0, b"age-encryption.org/"),
    ("age", 0, b"-----BEGIN AGE "),
    ("gpg", 0, b"-----BEGIN PGP "),
    ("openssl", 0, b"Salted__"),
)
# Python can be built without some of these.
_MODULES: Final = {"gzip": "gzip", "bzip2": "bz2", "xz": "lzma", "lzma": "lzma", "zstd": "compression.zstd"}
_HEAD_BYTES: Final = 512
_PART_BYTES: Final = 1 << 20
_MAX_LAYERS: Final = 4  # An archive can contain itself.


@contextmanager
def unpacked(
    file: IO[bytes], name: str, keyring: Keyring | None, authority: dict[str, str] | None = None
) -> Iterator[Path]:
    """Unpack the snapshot in ``file``, which may be a pipe, and provide its path. Blocks.

    What had to be unpacked or copied is in a temporary file without a name, so a killed process leaves nothing behind.

    Args:
        name: the name of the file, for messages.
        authority: is filled with the files of the CA in an encrypted snapshot.

    Raises:
        SnapshotCorruptError: the file cannot be unpacked; the message says why.
        OSError: the file cannot be read, or the temporary file cannot be written.
    """
    with ExitStack() as opened:
        if not file.seekable() or not _can_reopen(file):
            file = opened.enter_context(_copy(_parts(file), keyring))
        for _ in range(_MAX_LAYERS):
            kind = _kind(file)
            if kind in (_DATABASE, ""):  # The reader of the database explains what is wrong with anything else.
                yield Path(f"/dev/fd/{file.fileno()}")
                return
            file.seek(0)
            with file, _explained(name, kind), _content(file, kind, name) as content:
                parts = _parts(content)
                if kind == _ENCRYPTED:
                    parts = opened_stream(keyring, parts, name, {} if authority is None else authority)
                file = opened.enter_context(_copy(parts, keyring))
        raise SnapshotCorruptError(f"{name} is packed too many times; unpack it first")


def _can_reopen(file: IO[bytes]) -> bool:
    """Whether this process may open the file itself; a shell of another user may have opened its standard input."""
    try:
        return os.access(f"/dev/fd/{file.fileno()}", os.R_OK)
    except io.UnsupportedOperation:  # The file is in memory.
        return False


def _kind(file: IO[bytes]) -> str:
    """The format of a file that was just opened or rewound; empty if it is unknown."""
    head = file.read(_HEAD_BYTES)
    return next((kind for kind, offset, start in _SIGNATURES if head.startswith(start, offset)), "")


@contextmanager
def _content(file: IO[bytes], kind: str, name: str) -> Iterator[IO[bytes]]:
    """Open the content of one layer of compression or archiving."""
    with ExitStack() as opened:
        if kind == _ENCRYPTED:
            content = file
        elif kind == "zip":
            zipped = opened.enter_context(zipfile.ZipFile(file))
            content = _choose({entry: partial(zipped.open, entry) for entry in zipped.namelist()}, name)
        elif kind == "tar":
            tar = opened.enter_context(tarfile.TarFile(fileobj=file))
            content = _choose({info.name: partial(tar.fileobject, tar, info) for info in tar if info.isfile()}, name)
        else:
            try:
                content = import_module(_MODULES[kind]).open(file)
            except KeyError, ImportError:
                raise SnapshotCorruptError(
                    f"{name} was compressed or encrypted with {kind}; unpack it with that program first, or pipe its "
                    'output into this command and use "-" as the file'
                ) from None
        yield opened.enter_context(content)


def _choose(files: dict[str, Callable[[], IO[bytes]]], name: str) -> IO[bytes]:
    """Open the snapshot in an archive, which may also have other files, such as those that macOS adds."""
    kinds = {}
    for entry, open_file in files.items():
        with open_file() as file:
            kinds[entry] = _kind(file)
    found = [entry for entry in files if kinds[entry] == _DATABASE] or [entry for entry in files if kinds[entry]]
    if not found:
        raise SnapshotCorruptError(f"{name} is an archive without a snapshot")
    if len(found) > 1:
        raise SnapshotCorruptError(f"{name} is an archive with {len(found)} snapshots; unpack the one that you want")
    return files[found[0]]()


def _parts(file: IO[bytes]) -> Iterator[bytes]:
    return iter(partial(file.read, _PART_BYTES), b"")


def _copy(parts: Iterator[bytes], keyring: Keyring | None) -> IO[bytes]:
    """Copy to a temporary file, and rewind that."""
    copy = temporary_file(keyring is not None)
    try:
        copy.writelines(parts)
        copy.seek(0)
    except BaseException as error:
        with suppress(OSError):  # Closing tries to write again.
            copy.close()
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            text = f"no space for a copy of the snapshot in {tempfile.gettempdir()}; set TMPDIR to another directory"
            raise SnapshotCorruptError(text) from error
        raise
    return copy


@contextmanager
def _explained(name: str, kind: str) -> Iterator[None]:
    """Explain the errors of the libraries, which have no common class."""
    try:
        yield
    except MissingKeyError, SnapshotCorruptError:
        raise
    except RuntimeError as error:  # zipfile raises this for a password, or for a compression method that Python lacks.
        why = "it is encrypted" if "encrypted" in str(error) else error
        raise SnapshotCorruptError(f"cannot read the {kind} file {name}: {why}; unpack it first") from error
    except Exception as error:
        # EINVAL comes from a seek to a wrong offset.
        if isinstance(error, OSError) and error.errno not in (None, errno.EINVAL):
            raise
        if "requires too much memory" in str(error):  # The file is intact, but was made with zstd --long.
            raise SnapshotCorruptError(f"cannot read the {kind} file {name}: {error}; unpack it first") from error
        raise SnapshotCorruptError(f"the {kind} file {name} is damaged or incomplete: {error}") from error
