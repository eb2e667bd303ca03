"""Notices when a running member loses files that its next start needs.

An SQLite database checks its own files, and ``KeyChanger`` checks the file with the encryption keys.
"""

import os
import re
from contextlib import suppress
from typing import Final

from twisted.logger import Logger

from twistedkv.config.options import Config
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.member import Member
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.base import WALMissingError

INTERVAL_S: Final = 5.0

_log = Logger()


class LostFilesCheck(PeriodicTask):
    """Stops the member if its WAL is lost. Only warns of keys and certificates, which may be removed on purpose."""

    def __init__(self, member: Member) -> None:
        super().__init__(member.reactor, INTERVAL_S)
        self._member = member
        self._paths = [os.path.abspath(path) for path in _files_of(member.config) if path]
        self._present = set(filter(os.path.isfile, self._paths))

    def tick(self) -> None:
        """Warn once of each file that has disappeared."""
        before, self._present = self._present, set(filter(os.path.isfile, self._paths))
        for path in sorted(before - self._present):
            _log.warn("{path} is missing or inaccessible; put it back before the next start", path=path)

    async def check(self) -> None:
        """Check the WAL on its own thread, which is the one that adds and deletes segments."""
        member, database = self._member, self._member.state.database
        try:
            await member.host.wal_worker.run(member.wal.writer.wal.check_files)
        except WALMissingError as error:
            if not database.is_remote:
                with suppress(BackendError):
                    await database.measure()  # If the database is deleted too, this makes it save a copy.
            if not member.stopped:
                member.host.on_failure(error)  # Unlike a halt, this writes all applied changes to the database.


def _files_of(config: Config) -> list[str]:
    return [
        *(config.cert_file, config.key_file, config.trusted_ca_file, config.client_crl_file),
        *(config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file, config.peer_crl_file),
        *(config.peer_client_cert_file, config.peer_client_key_file, config.config_file),
        *re.findall(r"(?:pub|priv)-key=([^,]+)", config.auth_token),
        str(config.own_certificates_directory / "ca.key"),
    ]
