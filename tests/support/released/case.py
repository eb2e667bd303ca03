"""Checks that a member finds everything in the data of a released version.

The archives here are data directories and dumps, named after the commit of the twistedkv that wrote them. The member
was killed while its WAL was ahead of its database. The module ``make`` lists the contents and creates more.
"""

import json
import shutil
from typing import Any
from urllib.request import urlopen

from google.protobuf.message import Message

from tests import ROOT
from tests.support.released.make import options_for, saved_keys
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

_ARCHIVES = ROOT / "tests/support/released"
_LAST_REVISION, _HASH = 9, 1410719608  # as those members gave them


class ReleasedCase(ServerCase):
    def unpack(self, archive: str) -> None:
        """Unpack an archive into the test's directory."""
        shutil.unpack_archive(_ARCHIVES / f"{archive}.tar.xz", self.directory)

    def ask(self, request: Message) -> Any:
        """Make a call that must succeed, and return the response."""
        reply = self.kv.call(request)
        self.assertEqual((reply.code, reply.text), (0, ""), request)
        return reply.message

    def value_at(self, key: bytes, revision: int) -> list[bytes]:
        """Return the value of a key, or nothing."""
        return [kv.value for kv in self.ask(pb.RangeRequest(key=key, revision=revision)).kvs]

    def check(self, database: Server | None) -> None:
        """Keys with their history, leases, users, roles and v2 keys are unchanged, whether they were in the database or
        only in the log."""
        self.assertNotIn(b"late", saved_keys(self.directory, database))  # else this test would not replay anything
        self.server = TwistedkvProcess(self.directory, None, options_for(database))
        self.addCleanup(self.server.kill9)
        self.server.start()
        self.kv = self.client(self.server)
        hashed = self.ask(pb.HashKVRequest())
        self.assertEqual((hashed.header.revision, hashed.hash, hashed.compact_revision), (_LAST_REVISION, _HASH, 3))
        self.assertEqual([self.value_at(b"history", revision) for revision in (3, 4, 0)], [[b"2"], [b"3"], [b"4"]])
        self.assertEqual([self.value_at(b"deleted", revision) for revision in (5, 0)], [[b"x"], []])
        lease = self.ask(pb.LeaseTimeToLiveRequest(ID=7, keys=True))
        self.assertEqual((lease.grantedTTL, sorted(lease.keys)), (9_000_000_000, [b"late", b"leased"]))
        with urlopen(f"{self.server.endpoint}/v2/keys/?recursive=true&sorted=true") as response:
            directory, queue = json.load(response)["node"]["nodes"]
        self.assertEqual(
            {node["key"]: node["value"] for node in directory["nodes"]}, {"/dir/new": "2", "/dir/old": "1"}
        )
        self.assertEqual((queue["key"], queue["dir"]), ("/queue", True))
        self._check_users()

    def _check_users(self) -> None:
        """Check that alice still has her password and the permissions of her role."""
        self.ask(pb.AuthEnableRequest())
        self.kv.token = self.ask(pb.AuthenticateRequest(name="alice", password="wonder")).token
        self.assertEqual(self.value_at(b"history", 0), [b"4"])
        self.assertEqual(self.kv.call(pb.RangeRequest(key=b"late")).text, "etcdserver: permission denied")
        self.kv.token = self.ask(pb.AuthenticateRequest(name="root", password="secret")).token
        self.assertEqual(self.ask(pb.PutRequest(key=b"next")).header.revision, _LAST_REVISION + 1)
