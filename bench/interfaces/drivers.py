"""The interfaces and their peers. A driver has a method for each operation, which returns the decoded answer."""

import asyncio
import json
import subprocess
import sys
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPResponse
from itertools import batched, chain, islice
from typing import Any
from urllib.parse import urlencode, urlsplit

import grpc
from aetcd import rpc

from tests.support.clients.twistedkvctl import environment_at
from tests.support.etcd import V3_7, etcd_binary
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import consul_settings, program
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, free_ports
from tests.support.servers.launchers.serving import HOST, request
from twistedkv.client import BlockingClient, Client, Key
from twistedkv.console.site import PROOF

Pairs = list[tuple[str, str]]
TKV = (sys.executable, "-m", "twistedkv.cli")
_GRPC_OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]


@dataclass
class Folder:
    """The keys below a prefix, as they were first written and then changed."""

    prefix: str
    pairs: Pairs
    changes: Pairs = field(default_factory=list)
    first_revision: int = 0
    written_revision: int = 0

    def __post_init__(self) -> None:
        self.end = f"{self.prefix[:-1]}0"
        self.busy_key, self.wanted = self.pairs[0][0], self.pairs[-1]
        self.batches = list(batched(self.pairs, 64))  # Consul allows no more in a transaction.


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def decode(text: str) -> str:
    return b64decode(text).decode()


def from_json(pairs: Iterable[Any]) -> Pairs:
    return [(decode(pair["key"]), decode(pair["value"])) for pair in pairs]


def from_objects(pairs: Iterable[Any]) -> Pairs:
    return [(pair.key.decode(), pair.value.decode()) for pair in pairs]


def lines_of(stream: HTTPResponse) -> Iterator[bytes]:
    """Iterating over a chunked response would cost the client more than the server's work."""
    rest = b""
    while data := stream.read1(1 << 20):
        *lines, rest = (rest + data).split(b"\n") if b"\n" in data else [rest + data]
        yield from lines


class Driver:
    """A client of a server. ``pids`` are the processes that answer it."""

    def __init__(self, stack: ExitStack, server: ServerProcess) -> None:
        self.stack, self.server, self.port = stack, server, server.port
        self.pids = [server.pid] if server.running else []
        self.environment = environment_at(server.directory, server) | {"PYTHONDONTWRITEBYTECODE": ""}
        self.fields: dict[str, str] = {}
        self.open()
        self.http = stack.enter_context(closing(HTTPConnection(HOST, self.port, timeout=HANG_S)))

    def open(self) -> None:
        """Start what the interface needs besides the server."""

    def spawn(self, *command: str) -> subprocess.Popen[str]:
        options: Any = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL, "text": True}
        process = subprocess.Popen(command, cwd=self.server.directory, env=self.environment, **options)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def send(self, method: str, target: str, body: object = None, **fields: str) -> HTTPResponse:
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        self.http.request(method, target, text, self.fields | {k.replace("_", "-"): v for k, v in fields.items()})
        response = self.http.getresponse()
        assert response.status < 400, (target, response.read())
        return response

    def call(self, method: str, target: str, body: object = None, **fields: str) -> Any:
        return json.loads(self.send(method, target, body, **fields).read() or "null")


class Rest(Driver):
    def write(self, folder: Folder) -> bool:
        bodies = ({"then": [{"op": "put", "key": k, "value": v} for k, v in batch]} for batch in folder.batches)
        return all(self.call("POST", "/txn", body)["succeeded"] for body in bodies)

    def list(self, folder: Folder, revision: int = 0) -> Pairs:
        pairs, target = [], f"/kv/{folder.prefix}?recursive&limit=10000{f'&rev={revision}' if revision else ''}"
        while target:
            response = self.send("GET", target)
            pairs += [(pair["key"], pair["value"]) for pair in json.load(response)["keys"]]
            link = urlsplit(response.getheader("Link", "").partition(">")[0][1:])
            target = link.query and f"/kv/{folder.prefix}?{link.query}"
        return pairs

    def old(self, folder: Folder) -> Pairs:
        return self.list(folder, folder.written_revision)

    def replay(self, folder: Folder) -> Pairs:
        target = f"/kv/{folder.prefix}?rev={folder.first_revision - 1}"
        with closing(self.http), self.send("GET", target, Accept="text/event-stream") as stream:
            events = (json.loads(line[5:]) for line in lines_of(stream) if line.startswith(b'data: {"key"'))
            return [(event["key"], event["value"]) for event in islice(events, len(folder.pairs + folder.changes))]

    def delete(self, folder: Folder) -> int:
        return self.call("DELETE", f"/kv/{folder.prefix}?recursive")["deleted"]

    def lock(self, folder: Folder) -> bool:
        with self.send("PUT", "/kv/lock?ttl=10", "", If_None_Match="*") as response:
            response.read()
        self.call("DELETE", "/kv/lock", If_Match=response.headers["ETag"])
        return response.status == 201


class Gateway(Driver):
    def _range(self, folder: Folder) -> dict[str, object]:
        return {"key": encode(folder.prefix), "range_end": encode(folder.end)}

    def write(self, folder: Folder) -> bool:
        puts = ([{"request_put": {"key": encode(k), "value": encode(v)}} for k, v in batch] for batch in folder.batches)
        return all(self.call("POST", "/v3/kv/txn", {"success": batch})["succeeded"] for batch in puts)

    def list(self, folder: Folder, revision: int = 0) -> Pairs:
        return from_json(self.call("POST", "/v3/kv/range", self._range(folder) | {"revision": revision})["kvs"])

    old = Rest.old

    def replay(self, folder: Folder) -> Pairs:
        body = {"create_request": self._range(folder) | {"start_revision": folder.first_revision}}
        with closing(self.http), self.send("POST", "/v3/watch", body) as stream:
            events = chain.from_iterable(json.loads(line)["result"].get("events", ()) for line in lines_of(stream))
            return from_json(event["kv"] for event in islice(events, len(folder.pairs + folder.changes)))

    def delete(self, folder: Folder) -> int:
        return int(self.call("POST", "/v3/kv/deleterange", self._range(folder))["deleted"])

    def lock(self, folder: Folder) -> bool:
        lease = self.call("POST", "/v3/lease/grant", {"TTL": 10})["ID"]
        key = self.call("POST", "/v3/lock/lock", {"name": encode("lock"), "lease": lease})["key"]
        self.call("POST", "/v3/lease/revoke", {"ID": lease})
        return decode(key).startswith("lock/")


class V2(Driver):
    """It has no transactions, and a watch returns one event."""

    def open(self) -> None:
        self.fields = {"Content-Type": "application/x-www-form-urlencoded"}

    def write(self, folder: Folder) -> bool:
        nodes = [self.call("PUT", f"/v2/keys/{k}", urlencode({"value": v}))["node"] for k, v in folder.pairs]
        self.indexes = [node["modifiedIndex"] for node in nodes]
        return [node["value"] for node in nodes] == [value for _, value in folder.pairs]

    def list(self, folder: Folder) -> Pairs:
        levels = self.call("GET", f"/v2/keys/{folder.prefix}?recursive=true&sorted=true")["node"]["nodes"]
        return [(node["key"][1:], node["value"]) for level in levels for node in level["nodes"]]

    def replay(self, folder: Folder) -> Pairs:
        target = f"/v2/keys/{folder.prefix}?wait=true&recursive=true&waitIndex="
        nodes = (self.call("GET", f"{target}{index}")["node"] for index in self.indexes)
        return [(node["key"][1:], node["value"]) for node in nodes]

    def lock(self, folder: Folder) -> bool:
        self.call("PUT", "/v2/keys/lock?prevExist=false", "value=mine&ttl=10")
        return self.call("DELETE", "/v2/keys/lock?prevValue=mine")["action"] == "compareAndDelete"


class Etcdctl(Driver):
    def command(self) -> tuple[str, ...]:
        return (str(etcd_binary("etcdctl", V3_7)),)

    def run(self, *arguments: str, text: str = "") -> str:
        options: Any = {"env": self.environment, "capture_output": True, "text": True, "timeout": HANG_S}
        done = subprocess.run((*self.command(), *arguments), input=text, check=False, **options)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def list(self, folder: Folder, revision: int = 0) -> Pairs:
        return list(batched(self.run("get", "--prefix", folder.prefix, f"--rev={revision}").splitlines(), 2))

    old = Rest.old

    def replay(self, folder: Folder) -> Pairs:
        with self.spawn(*self.command(), "watch", "--prefix", folder.prefix, f"--rev={folder.first_revision}") as watch:
            events = islice(batched(watch.stdout, 3), len(folder.pairs + folder.changes))
            pairs = [(key[:-1], value[:-1]) for _, key, value in events]
            watch.kill()
        return pairs

    def export(self, folder: Folder) -> Pairs:
        return from_json(json.loads(self.run("get", "--prefix", folder.prefix, "--write-out=json"))["kvs"])

    def delete(self, folder: Folder) -> int:
        return int(self.run("del", "--prefix", folder.prefix))

    def lock(self, folder: Folder) -> bool:
        return self.run("lock", "lock", "echo", "held") == "held\n"


class Tkv(Etcdctl):
    def command(self) -> tuple[str, ...]:
        return TKV

    def write(self, folder: Folder) -> bool:
        self.run("import", "--yes", text=json.dumps([{"key": key, "value": value} for key, value in folder.pairs]))
        return True  # The row "list" checks the keys.

    def export(self, folder: Folder) -> Pairs:
        return [(pair["key"], pair["value"]) for pair in json.loads(self.run("export", folder.prefix))]

    def key_history(self, folder: Folder) -> int:
        return len(json.loads(self.run("history", folder.busy_key, "--write-out=json")))

    def prefix_history(self, folder: Folder) -> bool:
        return folder.busy_key.removeprefix(folder.prefix) in self.run("history", "--prefix", folder.prefix)


class Blocking(Driver):
    def open(self) -> None:
        self.client = self.stack.enter_context(BlockingClient(self.server.endpoint))

    def write(self, folder: Folder) -> bool:
        return all(self.client.txn(then=[Key(k).put(v) for k, v in batch]) for batch in folder.batches)

    def list(self, folder: Folder, revision: int = 0) -> Pairs:
        return from_objects(self.client.get_prefix(folder.prefix, revision))

    old = Rest.old

    def replay(self, folder: Folder) -> Pairs:
        with self.client.watch(prefix=folder.prefix, revision=folder.first_revision) as changes:
            return from_objects(islice(changes, len(folder.pairs + folder.changes)))

    def delete(self, folder: Folder) -> int:
        return self.client.delete_prefix(folder.prefix)

    def lock(self, folder: Folder) -> bool:
        with self.client.lock("lock") as lock:
            return lock.is_held


class Grpcio(Driver):
    def open(self) -> None:
        channel = self.stack.enter_context(grpc.insecure_channel(self.server.address, _GRPC_OPTIONS))
        self.keys, self.watches, self.leases = rpc.KVStub(channel), rpc.WatchStub(channel), rpc.LeaseStub(channel)

    def _range(self, folder: Folder) -> dict[str, bytes]:
        return {"key": folder.prefix.encode(), "range_end": folder.end.encode()}

    def write(self, folder: Folder) -> bool:
        puts = ([{"request_put": {"key": k.encode(), "value": v.encode()}} for k, v in each] for each in folder.batches)
        return all(self.keys.Txn(rpc.TxnRequest(success=batch)).succeeded for batch in puts)

    def list(self, folder: Folder, revision: int = 0) -> Pairs:
        return from_objects(self.keys.Range(rpc.RangeRequest(**self._range(folder), revision=revision)).kvs)

    old = Rest.old

    def replay(self, folder: Folder) -> Pairs:
        create = rpc.WatchCreateRequest(**self._range(folder), start_revision=folder.first_revision)
        responses = self.watches.Watch(iter([rpc.WatchRequest(create_request=create)]), timeout=HANG_S)
        pairs = (event.kv for response in responses for event in response.events)
        try:
            return from_objects(islice(pairs, len(folder.pairs + folder.changes)))
        finally:
            responses.cancel()

    def delete(self, folder: Folder) -> int:
        return self.keys.DeleteRange(rpc.DeleteRangeRequest(**self._range(folder))).deleted

    def lock(self, folder: Folder) -> bool:
        """The requests of etcd's own recipe, for a free lock."""
        lease = self.leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=10)).ID
        put, owner = {"key": b"lock/%x" % lease, "lease": lease}, {"key": b"lock/", "range_end": b"lock0"}
        response = self.keys.Txn(rpc.TxnRequest(success=[{"request_put": put}, {"request_range": owner}]))
        self.leases.LeaseRevoke(rpc.LeaseRevokeRequest(ID=lease))
        return response.responses[1].response_range.count == 1


class Awaiting(Driver):
    def open(self) -> None:
        self.runner = self.stack.enter_context(asyncio.Runner())
        self.runner.run(self._connect())
        self.stack.callback(lambda: self.runner.run(self._close()))

    async def _connect(self) -> None:
        self.client = Client(self.server.endpoint)

    async def _close(self) -> None:
        await self.client.close()

    async def write(self, folder: Folder) -> bool:
        return all([await self.client.txn(then=[Key(k).put(v) for k, v in batch]) for batch in folder.batches])

    async def list(self, folder: Folder, revision: int = 0) -> Pairs:
        return from_objects(await self.client.get_prefix(folder.prefix, revision))

    old = Rest.old

    async def replay(self, folder: Folder) -> Pairs:
        async with self.client.watch(prefix=folder.prefix, revision=folder.first_revision) as changes:
            events = aiter(changes)
            return from_objects([await anext(events) for _ in folder.pairs + folder.changes])

    async def delete(self, folder: Folder) -> int:
        return await self.client.delete_prefix(folder.prefix)

    async def lock(self, folder: Folder) -> bool:
        async with self.client.lock("lock") as lock:
            return lock.is_held


class Agent(Driver):
    def open(self) -> None:
        (self.port,) = free_ports(1)
        self.pids.append(self.spawn(*self.command()).pid)
        until("it serves keys", lambda: request(self.port, "/v1/kv/bench/?keys").status == 404)
        until("it creates sessions", lambda: request(self.port, "/v1/session/create", "PUT").status == 200)

    def command(self) -> tuple[str, ...]:
        return (*TKV, "service", "serve", f"--http={HOST}:{self.port}", "--consul-kv=bench/")

    def write(self, folder: Folder) -> bool:
        bodies = ([{"KV": {"Verb": "set", "Key": k, "Value": encode(v)}} for k, v in batch] for batch in folder.batches)
        return not any(self.call("PUT", "/v1/txn", body)["Errors"] for body in bodies)

    def list(self, folder: Folder) -> Pairs:
        return [(pair["Key"], decode(pair["Value"])) for pair in self.call("GET", f"/v1/kv/{folder.prefix}?recurse")]

    def tree(self, folder: Folder) -> object:
        return self.call("GET", f"/v1/kv/{folder.prefix}?keys&separator=/")

    def delete(self, folder: Folder) -> int:
        assert self.call("DELETE", f"/v1/kv/{folder.prefix}?recurse")
        return len(folder.pairs) if request(self.port, f"/v1/kv/{folder.prefix}?keys").status == 404 else 0

    def lock(self, folder: Folder) -> bool:
        session = self.call("PUT", "/v1/session/create", {"TTL": "10s"})["ID"]
        answers = [self.call("PUT", f"/v1/kv/bench/lock?{verb}={session}") for verb in ("acquire", "release")]
        return all([*answers, self.call("PUT", f"/v1/session/destroy/{session}")])


class Consul(Agent):
    def command(self) -> tuple[str, ...]:
        settings = consul_settings(HOST, self.port, *free_ports(2)) | {"performance": {"raft_multiplier": 1}}
        (self.server.directory / "consul.json").write_text(json.dumps(settings))
        options = ("-server", "-bootstrap", "-data-dir=consul", "-config-file=consul.json", "-log-level=err")
        return (program("consul"), "agent", *options)


class Console(Driver):
    def open(self) -> None:
        process = self.spawn(*TKV, "ui", "--no-open")
        url = urlsplit(process.stdout.readline().strip())
        self.port = url.port
        self.pids.append(process.pid)
        cookie = request(self.port, f"{url.path}?{url.query}").fields["set-cookie"]
        self.fields = {"Cookie": cookie.partition(";")[0], PROOF: "1"}

    def ask(self, name: str, /, **parameters: object) -> list[Any]:
        return [json.loads(line) for line in self.send("POST", f"/ui/{name}", parameters).read().splitlines()]

    def tree(self, folder: Folder) -> list[str]:
        (level,) = self.ask("level", prefix=encode(folder.prefix))
        names = [entry["name"] for entry in level["entries"]]
        assert sum(size["count"] for size in self.ask("sizes", prefixes=names)) == len(folder.pairs)
        return list(map(decode, names))

    def search(self, folder: Folder) -> list[str]:
        lines = self.ask("search", words=encode(f"{folder.prefix} {folder.wanted[1][:16]}"))
        return [decode(entry["name"]) for line in lines for entry in line["entries"]]

    def changes(self, folder: Folder) -> str:
        before = str(folder.written_revision + len(folder.changes) + 1)
        (page,) = self.ask("past-changes", prefix=encode(folder.prefix), after="0", revision=before, name="")
        return decode(page["changes"][0]["name"])

    def key_history(self, folder: Folder) -> int:
        return sum(map(len, self.ask("history", key=encode(folder.busy_key))[:-1]))

    def prefix_history(self, folder: Folder) -> bool:
        (page,) = self.ask("folder-history", prefix=encode(folder.prefix))
        return decode(page["changes"][0]["keys"][0]["name"]) == folder.busy_key

    def export(self, folder: Folder) -> Pairs:
        text = "".join(line["text"] for line in self.ask("export", prefix=encode(folder.prefix)))
        return [(pair["key"], pair["value"]) for pair in json.loads(text)]
