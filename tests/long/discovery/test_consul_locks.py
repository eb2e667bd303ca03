"""Clients of three agents increment a counter under one lock, while agents and members are killed and cut off."""

import contextlib
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPException
from itertools import pairwise
from threading import Event
from typing import Final

from tests.support.clients.twistedkvctl import environment_at
from tests.support.released.program import EarlierTkv
from tests.support.servers.cases.clustercase import ClusterCase
from tests.support.servers.faults.relay import Relay
from tests.support.servers.faults.tcpproxy import Fate, Network
from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports
from tests.support.servers.launchers.serving import HOST, request

_CLIENTS: Final = 20
_LOCK: Final = "/v1/kv/app/lock"
_FAILURES: Final = (OSError, HTTPException, ValueError, KeyError)  # An error's body is not the expected JSON.
_MONITOR_RETRIES: Final = 3  # as with `consul lock`


@dataclass
class Record:
    """What the clients have done.

    Attributes:
        sections: from when to when a client believed that it held the lock.
        written: the values of the acknowledged increments.
        pausing: while it is set, the holder keeps the lock until its agent says that the lock may be lost.
        paused_at: the port of the agent of such a holder.
    """

    sections: list[tuple[float, float]] = field(default_factory=list)
    written: list[int] = field(default_factory=list)
    unacknowledged: list[int] = field(default_factory=list)
    pausing: Event = field(default_factory=Event)
    ending: Event = field(default_factory=Event)
    paused_at: int = 0


class LockClient:
    """Uses a lock as Go's client does, with the shortest TTL and no lock delay."""

    def __init__(self, port: int, record: Record, has_ttl: bool) -> None:
        self._port, self._record = port, record
        self._settings = {"LockDelay": "0s", "TTL": "10s" if has_ttl else ""}
        self._session = ""

    def renew(self) -> None:
        while not self._record.ending.wait(5):
            with contextlib.suppress(*_FAILURES):
                self._renew_session()

    def _renew_session(self) -> bool:
        """Return whether the session still exists."""
        response = request(self._port, f"/v1/session/renew/{self._session}", "PUT")
        return response.status != 404 and bool(response.json)

    def run(self) -> None:
        while not self._record.ending.is_set():
            try:
                self._contend()
            except _FAILURES:
                self._record.ending.wait(0.5)

    def _contend(self) -> None:
        # After an outage, the session may be about to expire. Without a lock delay, the next holder would then overlap.
        if not (self._session and self._renew_session()):
            self._session = request(self._port, "/v1/session/create", "PUT", self._settings).json["ID"]
        if not request(self._port, f"{_LOCK}?acquire={self._session}", "PUT").json:
            current = request(self._port, _LOCK)
            if current.status == 200 and "Session" in current.json[0]:
                request(self._port, f"{_LOCK}?index={current.fields['x-consul-index']}&wait=2s")
            return
        began_s = time.monotonic()
        try:
            self._increment()
            self._pause()
        finally:
            self._record.sections.append((began_s, time.monotonic()))
        request(self._port, f"{_LOCK}?release={self._session}", "PUT")

    def _increment(self) -> None:
        value = int(request(self._port, "/v1/kv/app/counter?raw").body) + 1
        operations = [
            {"KV": {"Verb": "check-session", "Key": "app/lock", "Session": self._session}},
            {"KV": {"Verb": "set", "Key": "app/counter", "Value": b64encode(b"%d" % value).decode()}},
        ]
        self._record.unacknowledged.append(value)
        if not request(self._port, "/v1/txn", "PUT", operations).json["Errors"]:
            self._record.written.append(value)
        self._record.unacknowledged.remove(value)

    def _pause(self) -> None:
        index, failures = "0", 0
        while self._record.pausing.is_set() and failures <= _MONITOR_RETRIES:
            self._record.paused_at = self._port
            try:
                current = request(self._port, f"{_LOCK}?consistent&index={index}&wait=1s")
                if current.json[0].get("Session") != self._session:
                    return
                index, failures = current.fields["x-consul-index"], 0
            except _FAILURES:
                failures += 1
                self._record.ending.wait(1)


class CounterTests(ClusterCase):
    def setUp(self) -> None:
        self.patch(production, "features", production.ALL)
        super().setUp()
        self.network = Network()
        self.addCleanup(self.network.close)
        self.cluster = self.cluster_of(*[TwistedkvProcess] * 3, network=self.network)
        self.cluster.start()
        self.agents: dict[int, subprocess.Popen[bytes]] = {}
        self.relays = {port: [Relay((HOST, each.port)) for each in self.cluster.members] for port in free_ports(3)}
        for port, relays in self.relays.items():
            for relay in relays:
                self.addCleanup(relay.close)
            self.start_agent(port)
        self.record = Record()

    def start_agent(self, port: int) -> None:
        endpoints = ",".join(f"https://{HOST}:{relay.port}" for relay in self.relays[port])
        environment = environment_at(self.directory, self.cluster.members[0]) | {"ETCDCTL_ENDPOINTS": endpoints}
        options = (f"--http={HOST}:{port}", "--consul-kv=app/", f"--node=n{port}")
        with (self.directory / f"{port}.log").open("ab") as log:
            agent = self.agents[port] = self.launch(port, ["service", "serve", *options], environment, log)
        self.addCleanup(agent.wait)
        self.addCleanup(agent.kill)
        until("the agent answers", lambda: request(port, _LOCK).status in (200, 404))

    def launch(self, port, arguments, environment, log) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, "-m", "twistedkv.cli", *arguments], env=environment, stderr=log)

    def expect_progress(self) -> None:
        count = len(self.record.written)
        until("the counter rises", lambda: len(self.record.written) > count + 20, patience_s=120)

    def take_lock_away(self, fault: Callable[[int], object]) -> int:
        """Apply a fault to the agent of a holder that keeps the lock, and wait for the next holder."""
        self.record.paused_at = 0
        self.record.pausing.set()
        until("a holder pauses", lambda: bool(self.record.paused_at))
        fault(port := self.record.paused_at)
        until("another agent has the holder", lambda: self.record.paused_at != port, patience_s=120)
        self.record.pausing.clear()
        return port

    def cause_faults(self) -> None:
        port = self.take_lock_away(lambda port: [relay.freeze() for relay in self.relays[port]])
        for relay in self.relays[port]:
            relay.thaw()
        self.expect_progress()
        self.start_agent(self.take_lock_away(lambda port: self.agents[port].kill()))
        self.expect_progress()
        for port in self.relays:
            self.agents[port].kill()
            self.agents[port].wait()
            self.start_agent(port)
            self.expect_progress()
        (leader := self.cluster.leader()).kill9()
        self.expect_progress()
        leader.start()
        leader = self.cluster.leader()
        self.network.isolate(Fate.SILENT, leader, [each for each in self.cluster.members if each is not leader])
        self.expect_progress()
        self.network.heal()
        self.expect_progress()

    def test_no_two_holders(self) -> None:
        """No two holders overlap, and no increment is lost, with authentication and encryption."""
        record, ports = self.record, list(self.relays)
        self.assertTrue(request(ports[0], "/v1/kv/app/counter", "PUT", b"0").json)
        clients = [LockClient(ports[number % 3], record, has_ttl=number % 2 == 0) for number in range(_CLIENTS)]
        with ThreadPoolExecutor(2 * _CLIENTS) as pool:
            running = [pool.submit(work) for client in clients for work in (client.run, client.renew)]
            try:
                for _ in range(3):
                    self.cause_faults()
            finally:
                record.pausing.clear()
                record.ending.set()
        for each in running:
            each.result()
        overlaps = [(first, second) for first, second in pairwise(sorted(record.sections)) if second[0] < first[1]]
        counter = int(request(ports[0], "/v1/kv/app/counter?raw").body)
        self.assertEqual((overlaps, sorted(record.written)), ([], sorted(set(record.written))))
        self.assertLessEqual(set(range(1, counter + 1)), {*record.written, *record.unacknowledged})
        self.assertLessEqual(max(record.written), counter)


class MixedCounterTests(CounterTests):
    """One of the agents runs the previous release."""

    def launch(self, port, arguments, environment, log) -> subprocess.Popen[bytes]:
        if port != min(self.relays):
            return super().launch(port, arguments, environment, log)
        streams = (subprocess.DEVNULL, log.fileno(), log.fileno())
        return EarlierTkv().start(arguments, environment, self.directory, streams)
