"""Tests never reach the developer's cluster: clients without URLs use the test server."""

import asyncio
import json
import os
import pickle
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from queue import Queue

from twisted.trial.unittest import SynchronousTestCase

from tests.support.manual.examplefiles import example
from tests.support.servers.launchers.processes import HANG_S
from twistedkv import testing
from twistedkv.client import BlockingClient, Client, Instance, KVError
from twistedkv.client.config.options import PREFIXES

_TESTS = """
import os, subprocess, sys, pathlib, pytest
import fastapi_flags, flask_settings
from fastapi.testclient import TestClient
from twistedkv.client import BlockingClient

ENVIRONMENT = {name: value for name, value in os.environ.items() if "CTL_" in name}
kv = flask_settings.kv
assert flask_settings.settings["motto"] == "production"
made = []

@pytest.fixture(scope="session", autouse=True)
def migrated():
    kv.put("schema", "1")

@pytest.fixture(scope="module")
def seeded(etcd_server):
    kv.put("seed", "1")
    yield
    kv.delete_prefix("")  # after the last test, which does not use the server

@pytest.fixture
def early():
    kv.put("early", "1")
    yield
    kv.put("late", "1")

@pytest.mark.parametrize("motto", ["one", "two"])
def test_applications(early, etcd, motto):
    etcd.put("settings/motto", motto)
    etcd.put("flags/sale", "true")
    assert flask_settings.app.test_client().get("/").text == motto
    with TestClient(fastapi_flags.app) as web:
        assert web.get("/").json() == {"visits": 1, "sale": True, "is_current": True}

def test_new_clients(etcd):
    made.append(BlockingClient())
    made[0].put("new", "1")
    subprocess.run([pathlib.Path(sys.executable).with_name("tkv"), "--dial-timeout=60s", "put", "tkv", "1"], check=True)
    assert etcd.client().count() == 2

def test_session_fixture(seeded, etcd_server):
    assert etcd_server.client().get_text("seed") == "1"

def test_without_fixture():
    assert {name: value for name, value in os.environ.items() if "CTL_" in name} == ENVIRONMENT
    assert flask_settings.settings["motto"] == "production"
    assert made[0].get_text("new") == "1"
"""


class RedirectionTests(SynchronousTestCase):
    """The developer has logged in to a cluster."""

    def setUp(self) -> None:
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)
        self.production = production = self.stack.enter_context(testing.server())
        self.revision = production.client().put("settings/motto", "production")
        self.directory = Path(self.mktemp()).absolute()
        profiles = self.directory / "twistedkv" / "profiles.json"
        profiles.parent.mkdir(parents=True)
        files = {"cacert": production.ca_file, "cert": production.cert_file, "key": production.key_file}
        profiles.write_text(json.dumps({"current": "p", "profiles": {"p": {"endpoints": [production.url], **files}}}))
        profiles.chmod(0o600)
        others = {name: value for name, value in os.environ.items() if not name.startswith(PREFIXES)}
        self.patch(os, "environ", others | {"XDG_CONFIG_HOME": str(self.directory)})

    def assert_untouched(self) -> None:
        self.assertEqual(self.production.client().get_prefix("").revision, self.revision)

    def pytest(self, tests: str) -> str:
        (self.directory / "test_mine.py").write_text(tests)
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:hypothesispytest", "-c", os.devnull, "--rootdir=."]
        done = subprocess.run(
            command, cwd=self.directory, env=os.environ, capture_output=True, text=True, timeout=HANG_S, check=False
        )
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def run_applications(self) -> None:
        for path in example("python/flask_settings.py"), example("python/fastapi_flags.py"):
            (self.directory / path.name).write_text(path.read_text())
        self.assertIn("5 passed", self.pytest(_TESTS))
        self.assert_untouched()

    def test_profile(self) -> None:
        """The recipes, their tests' fixtures and tkv use the test server instead of the selected profile."""
        self.run_applications()

    def test_variables(self) -> None:
        """The same holds with variables, and with a test server without TLS."""
        os.environ.update(ETCDCTL_ENDPOINTS=self.production.url, TWISTEDKVCTL_PROFILE="p", ETCDCTL_USER="me:secret")
        options = "import pytest\n@pytest.fixture(scope='session')\ndef etcd_options(): return {'tls': False}"
        (self.directory / "conftest.py").write_text(options)
        self.run_applications()

    def test_unrelated_run(self) -> None:
        """Without the fixtures, the plugin does not import the client."""
        self.pytest("import sys\ndef test_other(): assert 'twistedkv.client' not in sys.modules")

    def test_blocking_client(self) -> None:
        """A connected client, its mirrors and its catalogs move to the test server and back. One with a URL stays."""
        kv = self.stack.enter_context(BlockingClient(timeout_s=HANG_S))
        changes: Queue[str | None] = Queue()
        mirror, catalog = kv.mirror_text("settings/", lambda _, value: changes.put(value)), kv.catalog()
        explicit = self.production.client()
        with testing.server() as server:
            self.assertEqual((mirror["motto"], catalog.names()), ("production", []))
            with server.as_default(), kv.register(Instance("web", "127.0.0.1:1")):
                self.assertEqual(catalog.names(), ["web"])
                pickle.loads(pickle.dumps(kv))
                server.put("settings/motto", "test")
                self.assertEqual(changes.get(timeout=HANG_S), "test")
                self.assertEqual(explicit.get_text("settings/motto"), "production")
                os.environ["TWISTEDKVCTL_ENDPOINTS"] = self.production.url  # as if from the application's .env file
                with BlockingClient() as new:
                    self.assertEqual(new.get_text("settings/motto"), "test")
        self.assertEqual((mirror["motto"], catalog.names()), ("production", []))
        self.assert_untouched()

    def test_connected_loop(self) -> None:
        """A client whose event loop is connected to the cluster fails with advice, and so does its mirror."""

        async def main(server: testing.Server) -> None:
            async with Client(timeout_s=HANG_S) as kv, kv.mirror("settings/") as mirror:
                with server.as_default():
                    with self.assertRaisesRegex(KVError, "etcd_server"):
                        await kv.put("k", "v")
                    with self.assertRaisesRegex(KVError, "etcd_server"):
                        async with asyncio.timeout(HANG_S):
                            while len(mirror):
                                await asyncio.sleep(0)
                self.assertEqual(await kv.get_text("settings/motto"), "production")

        with testing.server() as server:
            asyncio.run(main(server))
        self.assert_untouched()
