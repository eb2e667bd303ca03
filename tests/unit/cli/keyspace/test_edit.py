"""``edit``: what it advises for a binary value."""

import re
import shlex
from io import BytesIO

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.api.rest.conditions import NO_CONDITIONS
from twistedkv.api.rest.requests import parse_request
from twistedkv.cli.failures import CommandError
from twistedkv.cli.keyspace import edit
from twistedkv.config.redaction import without_secrets
from twistedkv.pb.methods import LEASE_GRANT, RANGE
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, RangeRequest


class BinaryValueTests(MemoryCommandCase):
    commands = (edit,)

    def test_advice(self) -> None:
        """The advised commands name the same server and key, and keep the value's bytes and its lease."""
        self.patch(edit, "prepare_long_run", lambda: None)
        key, value = "-it's a+b&c/../%/", b"\x89PNG\x00\xff\n"
        self.call(LEASE_GRANT, LeaseGrantRequest(ID=7, TTL=60))
        self.put(key, value, lease=7)
        error = self.assertRaises(CommandError, self.tkv, "--endpoints=kv:1", "edit", "--", key)
        save, store = map(shlex.split, re.findall("`(.*?)`", without_secrets(error.hint)))
        self.assertEqual(save[:3], ["tkv", "--endpoints=kv:1", "curl"])
        path, _, query = save[-1].partition("?")
        self.assertEqual(parse_request(path, query, (), NO_CONDITIONS).keys, (key.encode(), b""))
        self.run_command(*store[1 : store.index("<")], stdin=BytesIO(value))
        (stored,) = self.call(RANGE, RangeRequest(key=key.encode())).kvs
        self.assertEqual((stored.value, stored.lease, stored.version), (value, 7, 2))
