"""Every moment that is restored from the backups is a state that existed, and the newest one is the current state."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from tests.simulation.checks.truth import Violation
from tests.simulation.machines.bucket import SimulatedBucket
from tests.simulation.machines.clock import EPOCH_S
from tests.support.encryption import keyring
from twistedkv.server.backup.archive import Archive
from twistedkv.server.backup.place import BackupError
from twistedkv.server.backup.replay import restore_moment
from twistedkv.server.backup.spans import Target
from twistedkv.server.snapshot.load import load_state
from twistedkv.storage.memory import MemoryBackend


def check_restore(world: Any) -> None:
    """Restore a random moment. A refusal is allowed, because the backups may have a gap, or begin later.

    Raises:
        Violation: the cluster never had the restored state, or not at that moment.
    """
    random, truth = world.random, world.truth
    targets = [
        Target(),
        Target(revision=random.randint(1, truth.revision)),
        Target(last=random.randint(1, truth.last + 1)),
        Target(time_ms=int(random.uniform(EPOCH_S, world.clock.wall_s()) * 1000)),
    ]
    with suppress(BackupError):
        _restore(world, random.choice(targets))


def why_not_backed_up(world: Any, series: str) -> str | None:
    """The reason why the current state cannot be restored yet; None if it can.

    Args:
        series: the current one. It is named only after a wrong clock, which can make a former series look newer.
    """
    try:
        revision = _restore(world, Target(), series if world.counts["clock"] else "")
    except BackupError as error:
        return f"the newest moment cannot be restored: {error}"
    return None if revision == world.truth.revision else f"the backups end at revision {revision}"


def _restore(world: Any, target: Target, series: str = "") -> int:
    """Returns the restored revision."""
    keys, truth = world.cluster.keys, world.truth
    archive = Archive(SimulatedBucket(world.bucket, world.random), keyring(*keys) if keys else None)
    config, backend = next(iter(world.machines.values())).config, MemoryBackend()
    restore_moment(archive, target, backend, config, series)
    loaded = load_state(backend, config)
    index, revision = loaded.applied_meta.index, loaded.store.revision
    world.note("restore", 0, target, index)
    name = f"the restore of {target}"
    if index not in truth.entries or truth.entries[index].revision != revision:
        raise Violation(f"{name} has revision {revision} after entry {index}, and that is {truth.entries.get(index)}")
    world.checks.has_keys_and_leases(name, loaded)
    if target.revision not in (None, revision) or target.last not in (None, index):
        raise Violation(f"{name} has revision {revision} after entry {index}")
    if target.time_ms is None or world.counts["clock"]:
        return revision  # the times in the backups are those of the members' clocks, and one has been wrong
    if truth.reached_s[revision] > target.time_ms / 1000 + 1:
        raise Violation(f"{name} has revision {revision}, which was reached later: {truth.reached_s[revision]}")
    return revision
