"""If all members were lost now, a restore of any moment would have the current CA, its keys, and all revocations."""

from typing import Any

from tests.simulation.machines.bucket import SimulatedBucket
from tests.support.security.encryption import keyring
from twistedkv.app.pki.cluster.records import authorities_of
from twistedkv.app.pki.files.signing import date_of
from twistedkv.app.restore.trustplan import CAOutcome, TrustSources, plan_trust
from twistedkv.config.load import load_config
from twistedkv.pb.certificates_pb2 import Issued
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.trust import TrustCopy, latest_trust
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.certificates import CertificateRegistry


def why_trust_not_backed_up(world: Any, applier: Applier) -> str | None:
    """What a restore of a moment before the register began would still lack; None if it would lack nothing."""
    keys, registry = world.cluster.keys, applier.registry
    archive = BackupArchive(SimulatedBucket(world.bucket, world.random), keyring(keys[0]) if keys else None)
    try:
        sources = TrustSources(TrustCopy({}, {}), latest_trust(archive, applier.series))
    except BackupError as error:
        return f"the trust cannot be read with the newest key: {error}"
    config = load_config({"data-dir": str(world.directory / "restored")}, {})
    trust = plan_trust(config, sources, None, has_users=False, now=date_of(world.clock.wall_s()))
    restored = CertificateRegistry({key: value for key, value in trust.records.items() if value is not None})
    if not restored.revoked >= registry.revoked:
        return "the backups lack a revocation"
    if authorities_of(restored.authority) != authorities_of(registry.authority):
        return "the backups lack the current CA"
    if not keys or not registry.authority.certificates:
        return None
    if trust.outcome is not CAOutcome.RESTORED or trust.warnings:
        return f"the backups lack the key of a CA: {trust.warnings}"
    if any(each.use == Issued.PEER and each.key not in restored.revoked for each in registry.all_issued()):
        return "a restore would accept an old member as a peer"
    return None
