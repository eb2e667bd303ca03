"""Verifies a running member's backups for ``tkv doctor``, in a process of its own.

A restore computes in Python for as long as it runs. On a thread, it would take the GIL from the reactor and could not
be ended, and a lack of memory would kill the member.

The process reads the keys from their file or command, as a real restore would. The member's own keyring also has keys
that were removed there.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from typing import Final, NamedTuple, NoReturn

from twistedkv.app.data.directory import DataDirectoryError
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.app.restore.pointintime import BackupSource, verify
from twistedkv.config.memory import free_memory_bytes
from twistedkv.pb.diagnosis_pb2 import BackupVerification
from twistedkv.scheduling.commands import run_command
from twistedkv.server.backup.archive import open_store
from twistedkv.server.backup.location import BackupLocation
from twistedkv.server.backup.store import BackupError, BackupStore
from twistedkv.server.diagnosis.backupverifier import (
    LIMIT_S,
    MIN_FREE_DISK_BYTES,
    MIN_FREE_MEMORY_BYTES,
    VerifyJob,
    not_tested,
)
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.storage.backend import BackendError, DamagedError
from twistedkv.storage.encryption.sources import read_keyring
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.volumes import space_text
from twistedkv.storage.wal.files import SEGMENT_BYTES
from twistedkv.storage.wal.format import WALError

# The copies of the database that exist at one time: the snapshot, the temporary database, and its journal.
_COPIES: Final = 3
_GUARD_S: Final = 0.1  # The time between two checks of the free disk space and memory.
_NICENESS: Final = 5  # With a higher value, the process might never finish on a busy machine.
# The job is passed in a file and not as an argument, because the command for the keys may contain a secret.
_JOB_NAME: Final = "job.json"
# The process must find the same modules as the member, which may be embedded in a program with paths of its own.
_START: Final = f"import sys; sys.path[:] = sys.argv[2:]; from {__name__} import main; main(sys.argv[1])"


def run_verify_worker(job: VerifyJob, interrupted: Event) -> BackupVerification:
    """Start the worker process, and block until it has ended. Another thread may set ``interrupted`` to kill it."""
    directory = Path(job.directory)
    shutil.rmtree(directory, ignore_errors=True)
    try:
        directory.mkdir(0o700)
        needed_bytes = _COPIES * job.database_bytes + SEGMENT_BYTES + MIN_FREE_DISK_BYTES
        if shutil.disk_usage(directory).free < needed_bytes:
            return not_tested(f"{directory.parent} has too little free space: {space_text(directory, needed_bytes)}")
        (directory / _JOB_NAME).write_text(json.dumps(job._asdict()))
        command = [sys.executable, "-c", _START, str(directory / _JOB_NAME), *map(str, sys.path)]
        ended = run_command(command, timeout_s=LIMIT_S, interrupted=interrupted, keeps_output=True)
    except subprocess.TimeoutExpired:
        return not_tested(f"it did not end within {LIMIT_S / 60:g} min")
    except OSError as error:
        return not_tested(f"its process cannot be started: {error}")
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    if ended.returncode or not ended.stdout:
        return not_tested(f"its process has ended with status {ended.returncode}, and without a result")
    return BackupVerification.FromString(ended.stdout)


def verify_newest(store: BackupStore, keyring: Keyring | None, series: str) -> BackupVerification:
    """Verify the newest point in time of a series. Blocks.

    Raises:
        BackendError, DataDirectoryError, WALError, OSError: the temporary files cannot be written.
    """
    try:
        result = verify(BackupSource(name=str(store), location=BackupLocation(store), series=series, keyring=keyring))
    except (BackupError, SnapshotCorruptError, DamagedError, CertificateFileError) as error:
        return BackupVerification(outcome=BackupVerification.FAILED, reason=str(error))
    return BackupVerification(outcome=BackupVerification.RESTORED, revision=result.revision)


# --- in the process ------------------------------------------------------------------------------------------


def main(job_file: str) -> NoReturn:
    """Carry out the job in this file, and write the result to standard output."""
    job = VerifyJob(**json.loads(Path(job_file).read_text()))
    _give_way()
    tempfile.tempdir = os.environ["SQLITE_TMPDIR"] = job.directory  # /tmp is often in memory
    guard = _Guard(job.directory, job.member_pid, report=os.dup(sys.stdout.fileno()))
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # What a library prints would spoil the result.
    guard.check()
    Thread(target=guard.watch, daemon=True).start()
    try:
        result = verify_newest(open_store(job.place), read_keyring(job.key_file, job.key_command), job.series)
    except (BackendError, DataDirectoryError, WALError, OSError, MemoryError) as error:
        result = not_tested(str(error) or "there is not enough memory")
    except Exception as error:  # The error would end a real restore, too.
        result = BackupVerification(outcome=BackupVerification.FAILED, reason=f"{type(error).__name__}: {error}")
    guard.end(result)


def _give_way() -> None:
    """Leave the CPU to the member, and be the first process that the kernel kills."""
    with suppress(OSError):
        os.nice(_NICENESS)
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")


class _Guard(NamedTuple):
    """Ends the process before it takes the last space or memory from the member, and if the member is killed."""

    directory: str
    member_pid: int
    report: int  # The file descriptor for the result.

    def watch(self) -> NoReturn:
        never = Event()
        while True:
            never.wait(_GUARD_S)
            self.check()

    def check(self) -> None:
        if os.getppid() != self.member_pid:
            shutil.rmtree(self.directory, ignore_errors=True)
            os.killpg(0, signal.SIGKILL)  # The process has its own group, which includes the command for the keys.
        if shutil.disk_usage(self.directory).free < MIN_FREE_DISK_BYTES:
            self.end(not_tested(f"it would have filled the disk of {self.directory}"))
        memory_bytes = free_memory_bytes()
        if memory_bytes is not None and memory_bytes < MIN_FREE_MEMORY_BYTES:
            self.end(not_tested("there is not enough memory beside the member"))

    def end(self, result: BackupVerification) -> NoReturn:
        """Report the result, and exit without waiting for the other thread. The member deletes the files."""
        os.write(self.report, result.SerializeToString())
        os._exit(0)
