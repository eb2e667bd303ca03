"""A member in PostgreSQL with a standby: what happens when the process that serves is killed, stopped or suspended."""

import asyncio
import json
import subprocess

from tests.support.clients.etcdctl import environment_for
from tests.support.clients.library import client_of
from tests.support.load.standbycase import RestartMixin, StandbyCase, SuspendedProcessMixin, TakeoverMixin
from tests.support.programs import require
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.cases.standby import standby_options
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.client import Client, Key
from twistedkv.errors import Code, KVError, NotServingError
from twistedkv.pb import rpc_pb2 as pb


class TakeoverTests(TakeoverMixin, RestartMixin, StandbyCase):
    """The process that serves is killed, or the server."""


class ClientTests(StandbyCase):
    """What clients notice that know both addresses."""

    def test_clients_go_on(self) -> None:
        """A watch misses nothing, a lease stays alive and a lock is held, through a kill and a clean stop."""
        asyncio.run(asyncio.wait_for(self._use(), 2 * HANG_S))

    async def _use(self) -> None:
        both = (self.pair.standby, self.pair.active)  # the first one refuses
        async with (
            client_of(*both) as kv,
            kv.lease(ttl_s=30) as lease,
            kv.lock("job", lease) as lock,
            kv.watch(prefix="w/") as changes,
        ):
            written = []
            for end in (self.pair.active.kill9, self.pair.standby.stop):
                written.append(await self._put(kv, f"w/{len(written)}"))
                await asyncio.to_thread(end)
                written.append(await self._put(kv, f"w/{len(written)}"))
                await asyncio.to_thread(self.pair.swap)
                self.pair.standby.spawn()
                await asyncio.to_thread(self.pair.standby.wait_until_waiting)
            self.assertTrue(await kv.txn([lock.held], [Key("w/end").put("")]))
            seen = []
            async for change in changes:
                if change.key == b"w/end":
                    break
                seen.append(change.key.decode())
            self.assertEqual(list(dict.fromkeys(seen)), written)

    async def _put(self, kv: Client, key: str) -> str:
        """Repeat a put until it succeeds, and return the key."""
        while True:
            try:
                await kv.put(key, "")
                return key
            except KVError as error:
                if error.code != Code.UNAVAILABLE:
                    raise

    def test_answers_of_the_standby(self) -> None:
        """The standby is alive but not ready, and refuses calls at once. Both have the same version.
        etcdctl with both addresses always finds the process that serves."""
        standby = self.pair.standby
        paths = ("/livez", "/readyz", "/health", "/health?serializable=true")
        self.assertEqual([standby.get(path)[0] for path in paths], [200, 503, 503, 503])
        answers = [json.loads(each.get("/version")[1]) for each in (standby, self.pair.active)]
        self.assertEqual(answers[0]["etcdserver"], answers[1]["etcdserver"])
        reply = self.client(standby).call(pb.PutRequest(key=b"a"))
        self.assertEqual((reply.code, reply.text), (NotServingError.code, NotServingError.text))
        endpoints = f"{self.pair.standby.endpoint},{self.pair.active.endpoint}"
        environment = environment_for(self.pair.active) | {"ETCDCTL_ENDPOINTS": endpoints}
        for arguments in (["put", "a", "1"], ["get", "a"]) * 4:
            command = [require("etcdctl", package="etcd-client"), *arguments]
            subprocess.run(command, env=environment, capture_output=True, timeout=HANG_S, check=True)


class LostWritesTests(StandbyCase):
    def test_no_takeover(self) -> None:
        """A standby that has seen a write does not serve from a server that lacks it, although it has never served."""
        active, standby, database = self.pair.active, self.pair.standby, self.pair.database
        database.save()
        client = self.client(active)
        until("a write succeeds", lambda: client.call(pb.PutRequest(key=b"a")).code == 0)
        index = client.call(pb.StatusRequest()).message.raftAppliedIndex
        record = standby.directory / "data" / "twistedkv.db.index"
        until("the standby has seen it", lambda: record.exists() and int(record.read_text().split()[-1]) >= index)
        standby.pause()
        active.kill9()
        database.go_back()
        standby.resume()
        self.assertEqual(standby.wait_for_end(HANG_S), 1)
        self.assertIn(str(record), standby.log_tail())

    def test_no_new_member_in_an_emptied_database(self) -> None:
        active, standby, database = self.pair.active, self.pair.standby, self.pair.database
        until("the standby has seen the member", (standby.directory / "data" / "twistedkv.db.index").exists)
        standby.stop()
        active.stop()
        with connect(database.url) as connection:
            connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        done = standby.run_to_end()
        self.assertEqual(done.returncode, 2, done.stderr)
        self.assertIn("twistedkv.db.url", done.stderr)


class SuspendedProcessTests(SuspendedProcessMixin, StandbyCase):
    """The test ends the sessions of the suspended process."""


class OwnCertificatesTests(ServerCase):
    def test_same_clients(self) -> None:
        """Without certificate options, the client certificate from one process is accepted by the other one, too."""
        database = Server()
        self.addCleanup(database.remove)
        options = standby_options(database)
        first, second = (OwnCertificatesProcess(self.directory / name, None, options) for name in ("one", "two"))
        for each in (first, second):
            self.addCleanup(each.kill9)
        first.start()
        second.spawn()
        second.tls = first.tls
        first.kill9()
        second.wait_until_ready()
