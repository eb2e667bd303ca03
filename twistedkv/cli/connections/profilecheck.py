"""Keeps ``login`` from replacing the profile of another cluster.

A cluster is recognized by its addresses and its CAs. Neither is enough alone: clusters can share a CA, and a tunnel or
a test can put different clusters at the same address over time. The cluster ID does not help, because all members that
run alone with the default peer URL have the same ID.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.client.config.profiles import Profile, ProfileStore
from twistedkv.client.transport.cafile import authorities_in, ids_of, issuer_ids
from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS, Endpoint


def check_replaceable(
    profiles: ProfileStore, name: str, endpoints: Iterable[str], authority_ids: Collection[str]
) -> None:
    """Raise a CommandError unless the profile of this name is missing, or is for the cluster that is described.

    Args:
        endpoints: where the cluster is reached.
        authority_ids: the key IDs of its CAs; empty if they are unknown.
    """
    old = profiles.saved.get(name)
    if old is None:
        return
    old_ids = authority_ids_of(old)
    if _addresses(old.endpoints).isdisjoint(_addresses(endpoints)):
        difference = f"at {','.join(old.endpoints)} (if it has moved, run `tkv profile set-endpoints {name} URL`)"
    elif old_ids and authority_ids and old_ids.isdisjoint(authority_ids):
        difference = f"with another CA, in {old.cacert}"
    else:
        return
    raise CommandError(
        f"the profile {name} is for a cluster {difference}; add --profile=NAME to keep both, or run "
        f"`tkv profile remove {name}` first",
        ExitStatus.BAD_ARGUMENTS,
    )


def authority_ids_of(profile: Profile) -> set[str]:
    """The key IDs of the CAs of twistedkv that a profile uses; empty if it has none, or its files are gone."""
    try:
        trusted = Path(profile.cacert).read_bytes()
        own = issuer_ids(profile.cert, trusted) if profile.cert else set()
    except OSError:
        return set()
    return own or ids_of(authorities_in(trusted))  # A shared file also has the CAs of other clusters.


def _addresses(endpoints: Iterable[str]) -> set[str]:
    found = set()
    for text in endpoints:
        with suppress(ValueError):  # A member can advertise anything.
            endpoint = Endpoint.parse(text)
            host = "localhost" if endpoint.host in LOOPBACK_HOSTS else endpoint.host.lower()
            found.add(endpoint.socket or f"{host}:{endpoint.port}")
    return found
