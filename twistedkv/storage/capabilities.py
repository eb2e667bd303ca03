"""The optional attributes of a backend, which plugins may leave out."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from twistedkv.storage.backend import Backend, DatabaseFiles
from twistedkv.storage.wal.base import WALLocation


class Capabilities(NamedTuple):
    """What a backend can do beyond :class:`Backend`. It declares each capability by an attribute of the same name."""

    # A server has the database, and may go back to an earlier state, for example by a failover. The backend notices
    # that when it reconnects. The member then keeps more of its WAL.
    is_remote: bool = False
    wal_location: WALLocation | None = None  # where the database stores the member's WAL, for --log-in-storage
    # The rows and records of a large batch may be any sequence and mapping. A list or dict is freed in one long call.
    takes_lazy_batches: bool = False
    interrupt: Callable[[], None] = lambda: None  # ends a wait for the lock or the server; called on another thread
    use_password_command: Callable[[str], None] | None = None  # takes --storage-password-command, before any connection
    quick_check: Callable[[], None] = lambda: None  # looks for damage briefly, at a start; may raise DamagedError
    scrub: Callable[[], Iterator[None]] = lambda: iter(())  # reads everything in short steps; may raise DamagedError
    files: DatabaseFiles | None = None  # lets healing keep a damaged database under another name
    # Makes a closed database usable again that is too damaged for open() or replace(). It may lose all data.
    recreate_tables: Callable[[], None] | None = None

    @classmethod
    def of(cls, backend: Backend) -> Capabilities:
        """The capabilities that ``backend`` declares, and the defaults for the others."""
        former = cls(wal_location=getattr(backend, "log_location", None))  # the name in release 0.1.1
        return cls._make(getattr(backend, name, default) for name, default in former._asdict().items())
