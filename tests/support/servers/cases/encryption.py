"""A member whose encryption is switched on, and gets a new key."""

import os
from base64 import b64encode

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.security.encryption import MARKER, NEW, OLD, keyring, write_keys
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb

HASH = b"$2a$04$" + b"h" * 53
SECRETS = MARKER, HASH, b64encode(HASH)


class EncryptionCase(ServerCase):
    def keys(self, *keys: bytes) -> str:
        """Change the key file, and return the option for it."""
        return write_keys(self.directory / "keys", *keys)

    def tkv(self, *arguments: object) -> str:
        ended = run(TWISTEDKVCTL, list(map(str, arguments)), os.environ, ROOT)
        self.assertEqual(ended.status, 0, ended.stderr)
        return ended.stdout.decode()

    def write_secrets(self, member: ServerProcess, name: str) -> None:
        client = self.client(member)
        for request in (
            pb.PutRequest(key=name.encode(), value=MARKER),
            pb.AuthUserAddRequest(name=name, password="first"),  # Only a change of the password stores a given hash.
            pb.AuthUserChangePasswordRequest(name=name, hashedPassword=b64encode(HASH).decode()),
        ):
            self.assertEqual(client.call(request).code, 0)

    def assert_has(self, member: ServerProcess, *names: str) -> None:
        client = self.client(member)
        for name in names:
            answer = client.call(pb.RangeRequest(key=name.encode())).message
            self.assertEqual([pair.value for pair in answer.kvs], [MARKER])
            self.assertEqual(client.call(pb.AuthUserGetRequest(name=name)).code, 0)

    def wait_for_key(self, member: ServerProcess, key: bytes) -> None:
        line = f"all data is encrypted with the key {keyring(key).current}"
        until("all data has the key", lambda: line in member.log_since())

    def switch_on_and_change(self, member: ServerProcess) -> None:
        """Write secrets without encryption, with OLD, and with NEW, which all data has in the end."""
        self.write_secrets(member, "plain")
        member.stop()
        member.options += (self.keys(OLD),)
        member.start()
        self.wait_for_key(member, OLD)
        self.write_secrets(member, "old")
        self.keys(NEW, OLD)
        self.wait_for_key(member, NEW)
        self.keys(NEW)
        self.write_secrets(member, "new")
