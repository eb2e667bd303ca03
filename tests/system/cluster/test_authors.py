"""The authors and messages of changes, with real members and commands."""

import shutil
from concurrent.futures import ThreadPoolExecutor

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.pb import rpc_pb2 as pb

_USERS = ("root", "ann", "bob")  # Each user calls a different member.


class AuthorTests(CommandCase):
    not_preset = (AUTHENTICATION,)

    def test_contended_key(self) -> None:
        """Of users who compete for a key, history names those who won, also if their member is down."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=["--bcrypt-cost=4"])
        cluster.start()
        self.server = cluster.members[0]
        clients = {user: self.client(member) for user, member in zip(_USERS, cluster.members, strict=True)}
        requests = [pb.AuthRoleAddRequest(name="root")]
        for user in _USERS:
            requests += [pb.AuthUserAddRequest(name=user, password="pw")]
            requests += [pb.AuthUserGrantRoleRequest(user=user, role="root")]
        for request in (*requests, pb.AuthEnableRequest()):
            self.assertEqual(clients["root"].call(request).code, 0)

        def compete(user: str) -> None:
            client = clients[user]
            client.call(pb.RangeRequest(key=b"k"))  # waits until this member has enabled authentication
            client.token = client.call(pb.AuthenticateRequest(name=user, password="pw")).message.token
            put = pb.PutRequest(key=b"k", value=user.encode())
            for _ in range(30):
                version = client.call(pb.RangeRequest(key=b"k")).message.kvs
                same = pb.Compare(key=b"k", version=version[0].version if version else 0)
                client.call(pb.TxnRequest(compare=[same], success=[pb.RequestOp(request_put=put)]))
            client.call(put)

        with ThreadPoolExecutor(3) as threads:
            list(threads.map(compete, _USERS))
        command = ("history", "k", "--user=ann:pw")
        revisions = self.tkv_json(*command)
        self.assertEqual([each.get("author") for each in revisions], [each["value"] for each in revisions])
        self.assertEqual(
            self.tkv(*command).split()[:5], ["REVISION", "TIME", "CHANGE", "VERSION", "VALUE"]
        )  # in a pipe
        cluster.members[2].stop()
        known = {(each["value"], each.get("author")) for each in self.tkv_json(*command)}
        self.assertEqual(known, {("root", "root"), ("ann", "ann"), ("bob", "bob")})

    def test_restore(self) -> None:
        """A backup has the messages. That of a change that a restore has undone is not given to the next one."""
        (server,) = (self.server,) = self.start(TwistedkvProcess)
        self.tkv("put", "k", "saved", "--message=first")
        self.tkv("snapshot", "save", "backup")
        self.tkv("put", "k", "lost", "--message=undone")
        server.stop()
        shutil.rmtree(data := server.directory / "data")
        urls = f"--initial-cluster=m1={server.peer_url}", f"--initial-advertise-peer-urls={server.peer_url}"
        self.tkv("snapshot", "restore", "backup", f"--data-dir={data}", "--name=m1", "--bump-revision=0", *urls)
        server.start()
        self.tkv("put", "k", "new")
        self.assertEqual([each.get("message") for each in self.tkv_json("history", "k")], ["first", None])
