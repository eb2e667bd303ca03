"""Finds and opens the snapshots and keys that a command's arguments name, and reports their errors."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING

import click

from twistedkv.cli.admin.restorepoints import newest_location
from twistedkv.cli.failures import CommandError, ExitStatus, file_error
from twistedkv.cli.files import STREAM

if TYPE_CHECKING:
    from twistedkv.server.backup.archive import FetchedSnapshot
    from twistedkv.server.backup.location import BackupLocation
    from twistedkv.storage.keyring import Keyring


def location_of(name: str, *, wants_store: bool) -> BackupLocation | None:
    """The backup store or the S3 object that an argument names; None for a file or a stream."""
    from twistedkv.server.backup.location import locate

    return None if name == STREAM else locate(name, wants_store=wants_store)


def keyring_from(options: Mapping[str, str]) -> Keyring | None:
    """The keys that the options of :func:`key_options` name."""
    file, command = options["encryption_key_file"], options["encryption_key_command"]
    if not (file or command):
        return None
    from twistedkv.storage.encryption.sources import read_keyring

    with file_errors():
        return read_keyring(file, command)


@contextmanager
def snapshot_input(name: str, keyring: Keyring | None, series: str = "") -> Iterator[FetchedSnapshot]:
    """The plain snapshot in a file, an object or standard input (``-``), or the newest one in a backup store."""
    from twistedkv.server.backup.manual import open_snapshot

    location = location_of(name, wants_store=bool(series))
    if location is not None and location.is_whole_store:
        location = newest_location(location.store, series)
        click.echo(f"Reading {location.store}/{location.name}", err=True)
    elif series:
        raise CommandError(f"--series requires a directory or s3://BUCKET/PREFIX, not {name}", ExitStatus.BAD_ARGUMENTS)
    with open_snapshot(name, location, input_stream(name), keyring) as fetched:
        yield fetched


def input_stream(name: str) -> IO[bytes] | None:
    """Standard input if ``name`` stands for it."""
    return sys.stdin.buffer if name == STREAM else None


@contextmanager
def file_errors(status: ExitStatus = ExitStatus.ERROR) -> Iterator[None]:
    """Turn errors of files and databases into a CommandError."""
    from twistedkv.app.data.stopped import DATA_ERRORS

    try:
        yield
    except OSError as error:
        raise CommandError(file_error(error), status) from error
    except DATA_ERRORS as error:
        raise CommandError(str(error), status) from error
