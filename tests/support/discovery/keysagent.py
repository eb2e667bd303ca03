"""An agent in memory that serves keys and sessions through Consul's API."""

import json
from base64 import b64decode, b64encode
from typing import ClassVar

from tests.support.discovery.memoryagent import NODE, AgentCase
from twistedkv.agent.http.consul import resource
from twistedkv.agent.http.consul.keys.exposed import ExposedKeys
from twistedkv.agent.http.consul.sessions.store import ClusterSessions
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import RangeRequest


def operation(verb, key, value=b"v", **fields):
    """An operation of a transaction."""
    return {"KV": {"Verb": verb, "Key": key, "Value": b64encode(value).decode(), **fields}}


class KeysCase(AgentCase):
    """Tests of an agent that exposes ``c/`` and ``d/``."""

    login: ClassVar[dict[str, str]] = {}

    def setUp(self):
        super().setUp()
        self.said = []
        self.patch(resource, "say", self.said.append)
        self.create()
        self.start()

    def tearDown(self):
        if not all(each.value() for each in self.sent):
            self.cluster.advance(65)  # This ends the queries that still wait.
        self.stop()
        super().tearDown()

    def create(self, token=""):
        self.keys = ExposedKeys(self.channel(**self.login), [b"c/", b"d/", b"c/nested/", b"d/"])
        self.sessions = ClusterSessions(self.keys.channel, self.catalog, NODE.name)
        self.serve(self.catalog, keys=self.keys, token=token, sessions=self.sessions)

    def start(self):
        for task in (self.sessions, *self.keys.mirrors):
            self.run_now(task.__aenter__())

    def stop(self):
        for task in (self.sessions, *self.keys.mirrors):
            self.run_now(task.__aexit__())

    def restart(self, token=""):
        self.stop()
        self.create(token)
        self.start()

    def finish(self, transport):
        for _ in range(100):
            self.cluster.pump()
            if transport.value():
                break
            self.cluster.advance(0.1)
        return self.received(transport)

    def ask(self, target, method="GET", **options):
        return self.finish(self.send(f"kv/{target}", method, **options))

    def write(self, target, value=b"v"):
        return self.ask(target, "PUT", body=value).json

    def values(self, target):
        return {each["Key"]: b64decode(each["Value"] or "") for each in self.ask(target).json}

    def stored(self, key):
        return next(iter(self.call(RANGE, RangeRequest(key=key.encode())).kvs), None)

    def block(self, target, index=None):
        """Start a query that waits for the next change."""
        transport = self.send(f"kv/{target}&wait=60s&index={index or self.ask(target).index}")
        self.assertEqual(self.answered(transport), [False])
        return transport

    def answered(self, *transports):
        self.cluster.advance(0.1)
        return [bool(each.value()) for each in transports]

    def entry(self, key):
        (entry,) = self.ask(key).json
        return entry

    def begin_put(self, target, body=None):
        return self.send(target, "PUT", body=b"" if body is None else json.dumps(body).encode())

    def transact(self, *operations):
        return self.finish(self.begin_put("txn", operations))

    def session(self, **fields):
        return self.finish(self.begin_put("session/create", fields)).json["ID"]

    def stored_keys(self):
        return [pair.key.decode() for pair in self.call(RANGE, RangeRequest(key=b"\0", range_end=b"\0")).kvs]
