"""What everybody does with twistedkv, as a program that needs nothing but the installed package.

:mod:`tests.install.test_packaging` runs it with other versions of Python and of the dependencies.
"""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from twistedkv import testing
from twistedkv.client import Client


async def watch_a_put(etcd: testing.Server) -> None:
    """A watch sees a put, and so does a read."""
    async with Client(etcd.url, ca_file=etcd.ca_file, cert_file=etcd.cert_file, key_file=etcd.key_file) as kv:
        async with kv.watch("a") as changes:
            await kv.put("a", "1")
            async for change in changes:
                assert (change.key, change.value) == (b"a", b"1"), change
                break
        pair = await kv.get("a")
        assert pair is not None, "the key is missing"
        assert pair.value == b"1", pair


def tkv(etcd: testing.Server, *arguments: str) -> str:
    """The output of a command, which must not complain."""
    files = (f"--cacert={etcd.ca_file}", f"--cert={etcd.cert_file}", f"--key={etcd.key_file}")
    program = str(Path(sys.executable).with_name("tkv"))
    done = subprocess.run(
        [program, *arguments, f"--endpoints={etcd.url}", *files],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env=os.environ | {"ETCDCTL_HEX": "false"},
    )
    assert (done.returncode, done.stderr) == (0, ""), (arguments, done)
    return done.stdout


def main(storage: str = "") -> None:
    """Use a server with this storage, by default on SQLite."""
    with (
        tempfile.TemporaryDirectory() as scratch,
        testing.server(storage=storage or f"sqlite:///{scratch}/kv.db") as etcd,
    ):
        asyncio.run(asyncio.wait_for(watch_a_put(etcd), 60))
        assert tkv(etcd, "put", "b", "2") == "OK\n"
        assert tkv(etcd, "get", "b", "--print-value-only") == "2\n"
        assert tkv(etcd, "get", "b", "--print-value-only", "--hex") == "\\x32\n"
        assert json.loads(tkv(etcd, "get", "--prefix", "", "-w", "json"))["count"] == 2
        assert "3.7" in tkv(etcd, "endpoint", "status", "--write-out=table")
        for command in (
            "tree",
            "doctor",
            "user add alice:secret",
            "lease grant 60",
            f"snapshot save {scratch}/db",
            "member list",
        ):
            assert tkv(etcd, *command.split()), command


if __name__ == "__main__":
    main(*sys.argv[1:])
