"""The Diagnosis service, which only twistedkv has: the tests that ``tkv doctor`` cannot make from outside."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from twisted.internet.defer import TimeoutError

from twistedkv.config.options import Config
from twistedkv.errors import Code, RPCError
from twistedkv.files import layout
from twistedkv.pb.diagnosis_pb2 import InspectRequest, InspectResponse, RehearseRequest
from twistedkv.pb.methods import INSPECT, REHEARSE
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.server.diagnosis.backupverifier import LIMIT_S, BackupVerifier
from twistedkv.server.diagnosis.links import LinkTester
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.replies import ResponseHeaders, replying
from twistedkv.state.apply import Applier
from twistedkv.storage.backend import Backend, BackendError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.keyring import Keyring

DATABASE_TIMEOUT_S: Final = 2.0

_COMMON: Final = (
    *("encryption_key_file", "encryption_key_command", "client_cert_auth", "peer_client_cert_auth", "extra_cert_hosts"),
    *("workload_ca_file", "audit_log", "backup_dir", "auto_compaction_retention", "auto_compaction_threshold"),
)
_CERTIFICATE_FILES: Final = (
    *("cert_file", "key_file", "trusted_ca_file"),
    *("peer_cert_file", "peer_key_file", "peer_trusted_ca_file"),
)


def common_options(config: Config) -> list[str]:
    """The options of this member that a new member needs too, in order to protect the data equally well.

    Most are returned without their values, which may be secret.
    """
    if Path(config.config_file) == layout.CONFIG_FILE:
        return [f"--config-file={layout.CONFIG_FILE}", *([] if config.storage.startswith("sqlite:") else ["--storage"])]
    names = [name for name in _COMMON if getattr(config, name)]
    automatic = config.own_certificates_directory.absolute()
    for name in _CERTIFICATE_FILES:
        file = getattr(config, name)
        if file and Path(file).absolute().parent != automatic:
            names.append(name)
    if config.auth_token.startswith("jwt"):
        names.append("auth_token")
    options = ["--" + name.replace("_", "-") for name in names]
    return options if config.enable_v2 is None else [*options, f"--enable-v2={str(config.enable_v2).lower()}"]


@dataclass(kw_only=True, eq=False)
class DiagnosisService:
    """Implements the Diagnosis service: Inspect and Rehearse.

    Args:
        keyring: None without encryption.
        verifier: None without ``--backup-dir``.
    """

    headers: ResponseHeaders
    links: LinkTester
    config: Config
    database: MemberDatabase
    applier: Applier
    keyring: Keyring | None
    verifier: BackupVerifier | None

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [ServerMethod(INSPECT, replying(self._inspect)), ServerMethod(REHEARSE, replying(self._verify_backup))]

    async def _inspect(self, call: Call) -> bytes:
        """Diagnosis.Inspect. It needs no leader, because a broken link may be the reason why there is none."""
        links = [] if InspectRequest.FromString(call.message).skips_links else await self.links.test()
        config = self.config
        response = InspectResponse(
            links=links,
            peer_urls=map(str, config.initial_advertise_peer_urls),
            common_options=common_options(config),
            election_timeout_ms=config.election_timeout_ms,
            has_remote_database=self.database.is_remote,
            has_remote_log=self.database.is_remote and config.log_in_storage,
            workload=call.peer.workload,
        )
        await self._ask_database(self.applier.auth.is_admin(call.caller), response)
        if self.keyring is not None:
            response.key = self.keyring.current
            response.keys.extend(self.keyring.ids)
        return self.headers.now() + response.SerializeToString()

    async def _ask_database(self, is_admin: bool, response: InspectResponse) -> None:
        """Add what the database knows, unless it fails, which the member's status reports."""

        def ask(backend: Backend) -> tuple[int, str]:
            capabilities = Capabilities.of(backend)
            return capabilities.volume_bytes(), capabilities.oldest_transaction() if is_admin else ""

        if self.database.silent_s < DATABASE_TIMEOUT_S:  # Otherwise calls would pile up behind the one that hangs.
            with suppress(BackendError, TimeoutError):
                asking = self.database.run(ask).addTimeout(DATABASE_TIMEOUT_S, self.database.clock)
                response.volume_bytes, oldest = await asking
                response.oldest_transaction = "".join(filter(str.isprintable, oldest))  # Others choose the names in it.

    async def _verify_backup(self, call: Call) -> bytes:
        wait_s = RehearseRequest.FromString(call.message).patience_seconds
        if not 0 <= wait_s <= LIMIT_S:
            raise RPCError(Code.INVALID_ARGUMENT, f"twistedkv: patience_seconds must be between 0 and {LIMIT_S:g}")
        if self.verifier is None:
            raise RPCError(Code.FAILED_PRECONDITION, "twistedkv: this member has no --backup-dir")
        response = await self.verifier.result(wait_s)
        return self.headers.now() + response.SerializeToString()
