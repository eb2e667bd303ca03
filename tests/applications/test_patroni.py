"""Patroni elects its primary through the agents."""

import json
from functools import partial

from tests.applications.agent import HOST, AgentCase
from tests.applications.patroni import PatroniCluster
from tests.support.servers.faults.relay import Relay
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import free_ports


class PatroniTests(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        self.patroni = PatroniCluster(self)
        self.query = self.patroni.query

    def start_node(self, name: str, relay: Relay | None = None) -> None:
        (agent,) = free_ports(1)
        self.start_agent(agent, "--consul-kv=service/", f"--node={name}", relay=relay)
        store = {"scope": "shop", "consul": {"host": f"{HOST}:{agent}", "register_service": True}}
        self.patroni.start(name, store, self.path(f"{name}.log"))

    def expect(self, **is_replica: bool) -> None:
        """Wait for these roles, and fail if there are two primaries meanwhile."""
        primaries = []

        def has_roles() -> bool:
            # The new primary is asked first, because the other order could see both without an overlap.
            roles = {name: self.query(name, "SELECT pg_is_in_recovery()") for name in reversed(self.patroni.databases)}
            primaries.append(list(roles.values()).count(False))
            return is_replica.items() <= roles.items()

        until(f"these nodes are replicas: {is_replica}", has_roles, patience_s=120)
        self.assertEqual(max(primaries), 1)

    def test_failover(self) -> None:
        """The primary's agent is cut off. The replica takes over, and the former primary follows it afterwards."""
        relay = self.start_relay()
        self.start_node("n1", relay)
        self.expect(n1=False)
        self.start_node("n2")
        self.expect(n1=False, n2=True)
        self.query("n1", "CREATE TABLE orders AS SELECT 1 AS number")
        until("the replica has the table", lambda: self.query("n2", "SELECT max(number) FROM orders") == 1)

        relay.freeze()
        self.expect(n2=False)
        relay.thaw()
        self.expect(n1=True, n2=False)
        self.query("n2", "INSERT INTO orders VALUES (2)")
        until("the former primary follows", lambda: self.query("n1", "SELECT max(number) FROM orders") == 2)
        history = partial(self.tkv, "get", "service/shop/history", "--print-value-only")
        until("the failover is recorded", lambda: bool(history().strip()))
        self.assertEqual(len(json.loads(history())), 1)
