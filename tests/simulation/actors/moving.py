"""An administrator who gives a member another peer URL, and does not tell the cluster."""

from dataclasses import replace
from typing import Any


def move_first_member(world: Any) -> None:
    """Start the first machine again, at another address."""
    machine = next(iter(world.cluster.machines.values()))
    urls = tuple(url._replace(host="10.0.1.1") for url in machine.config.listen_peer_urls)
    machine.kill(power_cut=False)
    machine.config = replace(machine.config, listen_peer_urls=urls, initial_advertise_peer_urls=urls)
    machine.start_soon()
