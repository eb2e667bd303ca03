"""The base class of tests whose processes imitate macOS or Windows."""

import os
import subprocess
import sys

from tests.support.install.laptops import environment_of
from tests.support.servers.cases.localcluster import TIMEOUT_S, LocalClusterCase, ProcessOutput

TKV = ("-m", "twistedkv.cli")
SERVER = ("-m", "twistedkv.app.main")

# It uses the default connection, and prints "done".
CLIENT_PROGRAM = """
import asyncio, socket
from twistedkv.client import BlockingClient, Check, Client, Instance

def error_of(check):
    try:
        check.run()
    except OSError as error:
        return str(error)

assert "the output" in error_of(Check("echo the output; exit 3", timeout_s=60))
assert error_of(Check("exec sleep 600", timeout_s=0.1))

with BlockingClient() as kv, kv.lock("door"), socket.create_server(("127.0.0.1", 0)) as listener:
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    checks = [Check("exit 0", timeout_s=60), Check(f"tcp://{address}", timeout_s=60)]
    with kv.register(Instance("web", address), check=checks):
        while not kv.services("web"):
            pass

async def main():
    async with Client() as kv, kv.lock("door"):
        await kv.put("laptop", "done")
        print(await kv.get_text("laptop"))

asyncio.run(main())
"""


class LaptopCase(LocalClusterCase):
    """Each platform has a home directory of its own."""

    def command(self, platform: str, *arguments: str) -> list[str]:
        """The command that runs Python with these arguments on ``darwin`` or ``win32``."""
        variables = environment_of(platform, self.directory)
        variables |= dict.fromkeys(("HOME", "XDG_CONFIG_HOME"), str(self.directory / platform))
        return ["env", *map("=".join, variables.items()), sys.executable, *arguments]

    def python(self, platform: str, *arguments: str, status: int = 0, **variables: str) -> str:
        """Run Python, check its exit status and that it prints no traceback, and return its output."""
        usual = {name: text for name, text in os.environ.items() if not name.startswith(("ETCD", "TWISTEDKV"))}
        done = subprocess.run(
            self.command(platform, *arguments),
            cwd=self.directory,
            env=usual | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        self.assertNotIn("Traceback", done.stderr)
        return done.stderr if status else done.stdout

    def serve(self, *options: str) -> ProcessOutput:
        """Start a server on macOS, with the default settings apart from its ports. :meth:`tkv` connects to it."""
        self.url = f"https://127.0.0.1:{self.first_port}"
        urls = (f"--listen-client-urls={self.url}", f"--listen-peer-urls=https://127.0.0.1:{self.first_port + 1}")
        server = self.spawn(*self.command("darwin", *SERVER, "--data-dir=data", *urls, *options))
        server.until("ready to serve client requests")
        return server

    def tkv(self, *arguments: str) -> str:
        """Run a command on macOS, which has to find the server's certificates."""
        return self.python("darwin", *TKV, f"--endpoints={self.url}", *arguments)

    def log_in_on_windows(self) -> None:
        """Save a profile there, with a certificate from an invitation."""
        self.tkv("user", "add", "root", "--no-password")
        self.tkv("user", "grant-role", "root", "root")
        invitation = self.tkv("user", "invite", "root").split()[-1]
        self.python("win32", *TKV, "login", invitation)
