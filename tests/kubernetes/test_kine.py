"""A cluster that has run on kine continues on twistedkv after ``storage import --kine``."""

import subprocess
import sys
from pathlib import Path

from bench import kine
from tests import ROOT
from tests.kubernetes.client import KubernetesClient, Object
from tests.kubernetes.processes import ApiServerProcess
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers import mysql
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, TwistedkvProcess
from tests.support.storage.kine import mysql_endpoint
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import RangeRequest, RangeResponse

_PATH = "/api/v1/namespaces/moved/configmaps"
_COLLECTIONS = (_PATH, "/api/v1/events", "/api/v1/namespaces", "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas")


class KineTests(ServerCase):
    """kine on SQLite, as k3s runs it by default."""

    def endpoint(self) -> str:
        """An empty database, as kine names it."""
        return f"sqlite://{self.directory}/state.db?_journal=WAL&cache=shared&_busy_timeout=30000&_txlock=immediate"

    def run_import(self, endpoint: str, data: Path) -> subprocess.CompletedProcess[str]:
        """Run the command."""
        program = [sys.executable, "-c", "from twistedkv.cli.main import main; main()"]
        command = [*program, "storage", "import", "--kine", endpoint, str(data)]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=HANG_S, check=False)

    def test_the_cluster_continues(self) -> None:
        """The import refuses a running cluster. After the import, all objects have their versions, a watch replays
        the changes in kine and continues with new ones, and the API server compacts the store."""
        tls, endpoint = TLSFiles.make(self.directory / "pki"), self.endpoint()
        old = kine.KineProcess(self.directory / "kine", tls, kine.build(), endpoint)
        new = TwistedkvProcess(self.directory / "member", tls, name="default")
        first = ApiServerProcess(self.directory / "first", tls, [old], ["--etcd-compaction-interval=0"])
        # Without its cache, the API server passes each watch to the store.
        options = ["--watch-cache=false", "--etcd-compaction-interval=10s"]
        second = ApiServerProcess(self.directory / "second", tls, [new], options)
        for process in (old, new, first, second):
            self.addCleanup(process.kill9)
        old.start()
        first.start()
        client = KubernetesClient(first)
        client.create("/api/v1/namespaces", {"metadata": {"name": "moved"}})
        event = {"metadata": {"name": "event"}, "involvedObject": {"kind": "ConfigMap", "namespace": "moved"}}
        client.create(_PATH.replace("configmaps", "events"), event)
        created = [client.create(_PATH, {"metadata": {"name": f"object-{number}"}}) for number in range(200)]
        client.patch(f"{_PATH}/object-0", {"data": {"in": "kine"}})
        client.delete(f"{_PATH}/object-1")
        self.assertIn("still writing", self.run_import(endpoint, new.directory / "data").stderr)
        before = _objects(client)
        first.kill9()
        everything = RangeRequest(key=b"/registry/", range_end=b"/registry0")
        stored = _read(self.client(old), everything)
        old.kill9()

        done = self.run_import(endpoint, new.directory / "data")
        self.assertEqual(done.returncode, 0, done.stderr)
        new.start()
        imported = _read(self.client(new), everything)
        for pair in (*stored, *imported):
            pair.ClearField("version")  # kine has none
        self.assertEqual(imported, stored)
        second.start()
        client = KubernetesClient(second)
        version = created[-1]["metadata"]["resourceVersion"]
        watch = client.watch(_PATH, resourceVersion=version)
        self.addCleanup(watch.close)
        self.assertEqual(_objects(client), before)
        client.patch(f"{_PATH}/object-2", {"data": {"in": "twistedkv"}})
        events = watch.wait_for(lambda events: len(events) >= 3)
        self.assertEqual(
            [(each["type"], each["object"]["metadata"]["name"]) for each in events],
            [("MODIFIED", "object-0"), ("DELETED", "object-1"), ("MODIFIED", "object-2")],
        )
        store, compaction = self.client(new), RangeRequest(key=b"compact_rev_key")
        until("it compacts", lambda: any(int(each.value) for each in _read(store, compaction)), HANG_S)


class KineOnPostgreSQLTests(KineTests):
    """kine on PostgreSQL, in the database that it chooses if the URL has none."""

    def endpoint(self) -> str:
        server = Server()
        self.addCleanup(server.remove)
        return server.url.set(drivername="postgres", database="").render_as_string(hide_password=False)


class KineOnMySQLTests(KineTests):
    """kine on MySQL."""

    def endpoint(self) -> str:
        return mysql_endpoint(mysql.new_database())


def _objects(client: KubernetesClient) -> list[list[Object]]:
    return [client.get(path)["items"] for path in _COLLECTIONS]


def _read(store: GrpcioClient, request: RangeRequest) -> list[KeyValue]:
    result = store.call(request)
    assert isinstance(result.message, RangeResponse), result.text
    return list(result.message.kvs)
