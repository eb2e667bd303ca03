"""The client and the examples work in gunicorn, uvicorn and Celery, with TLS and authentication."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S
from tests.system.docs.examples import empty_member
from twistedkv.client import methods
from twistedkv.pb import rpc_pb2 as pb

APPLICATIONS = "tests.system.client.applications"
REQUESTS = 12


class ApplicationCase(SynchronousTestCase):
    def setUp(self):
        member = empty_member()
        self.kv = member.client(user="root", password="secret", timeout_s=HANG_S)
        self.kv.call(methods.USER_ADD, pb.AuthUserAddRequest(name="root", password="secret"))
        self.kv.call(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root"))
        self.kv.call(methods.AUTH_ENABLE, pb.AuthEnableRequest())
        self.addCleanup(member.clear, "secret")
        self.addCleanup(member.close_clients)
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.environment = os.environ | {
            "PYTHONPATH": f"{ROOT}:{ROOT / 'examples/python'}",
            "TWISTEDKVCTL_ENDPOINTS": f"https://localhost:{member.port}",  # The name is resolved in a thread.
            "TWISTEDKVCTL_CACERT": member.ca_file,
            "TWISTEDKVCTL_CERT": member.cert_file,
            "TWISTEDKVCTL_KEY": member.key_file,
            "TWISTEDKVCTL_USER": "root:secret",
        }

    def start(self, *arguments, **options):
        with (self.directory / "log").open("w") as log:
            self.process = process = subprocess.Popen(
                [sys.executable, "-m", *arguments],
                cwd=self.directory,
                env=self.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
                **options,
            )

        def end():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        self.addCleanup(end)

    def serve(self, *arguments):
        """Start a web server. ``{fd}`` in an argument stands for its listening socket."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port, fd = listener.getsockname()[1], listener.fileno()
            self.start(*(argument.format(fd=fd) for argument in arguments), pass_fds=[fd])

    def page(self, _=None):
        with contextlib.closing(HTTPConnection("127.0.0.1", self.port, timeout=HANG_S)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().read().decode()

    def pages(self):
        with ThreadPoolExecutor(4) as threads:
            return list(threads.map(self.page, range(REQUESTS)))

    def log(self):
        return (self.directory / "log").read_text()

    def assert_stops_cleanly(self):
        """The server ends by itself, has logged no exception, and leaves no lock or registration."""
        self.process.terminate()
        self.assertIn(self.process.wait(HANG_S), (0, -signal.SIGTERM), self.log())
        self.assertIsNone(re.search("Traceback|Exception ignored|MonkeyPatchWarning|SIGKILL", self.log()), self.log())
        self.assertEqual([pair.key for pair in self.kv.get_prefix("") if pair.lease], [])

    def assert_django_works(self):
        self.assertEqual(set(self.pages()), {str(number + 1) for number in range(REQUESTS)}, self.log())
        self.kv.put("site/closed", "Back at noon")
        until("all workers have closed the site", lambda: set(self.pages()) == {"Back at noon"})
        self.assert_stops_cleanly()


class SyncGunicornTests(ApplicationCase):
    options = ("--worker-class=sync",)

    def gunicorn(self, application):
        self.environment["HOME"] = self.environment["XDG_RUNTIME_DIR"] = str(self.directory)  # for its control socket
        self.serve("gunicorn", "--bind=fd://{fd}", "--workers=2", *self.options, application)

    def test_flask(self):
        self.gunicorn("flask_settings:app")
        self.assertEqual(set(self.pages()), {"no motto"}, self.log())
        self.kv.put("settings/motto", "festina lente")
        until("all workers have the motto", lambda: set(self.pages()) == {"festina lente"})
        self.assert_stops_cleanly()

    def test_django(self):
        self.gunicorn(f"{APPLICATIONS}.site:wsgi")
        self.assert_django_works()


class PreloadedSyncGunicornTests(SyncGunicornTests):
    options = ("--worker-class=sync", "--preload")


class ThreadedGunicornTests(SyncGunicornTests):
    options = ("--worker-class=gthread", "--threads=4")


class PreloadedThreadedGunicornTests(SyncGunicornTests):
    options = ("--worker-class=gthread", "--threads=4", "--preload")


class GeventGunicornTests(SyncGunicornTests):
    options = ("--worker-class=gevent",)

    def test_background_job(self):
        """The job's thread is a greenlet, and its keys are deleted when the workers stop."""
        self.gunicorn("background_job:create_app()")
        until("both workers are registered", lambda: len(json.loads(self.page())) == 2)
        until("one of them does the job", lambda: "cleaning up" in self.log())
        self.process.terminate()
        self.process.wait(HANG_S)
        self.assertEqual((self.kv.count("processes/"), self.log().count("Traceback")), (0, 0), self.log())


class PreloadedGeventGunicornTests(SyncGunicornTests):
    """The client is imported and used before gevent patches the standard library."""

    options = ("--worker-class=gevent", "--preload")


class EarlyPatchedGunicornTests(SyncGunicornTests):
    """The parent process is patched, too, as gevent recommends. Its greenlets survive a fork, unlike threads."""

    options = ("--worker-class=gevent", "--preload")

    def setUp(self):
        super().setUp()
        (self.directory / "gunicorn.conf.py").write_text("from gevent import monkey; monkey.patch_all()")


class UvicornTests(ApplicationCase):
    def test_fastapi(self):
        self.serve("uvicorn", "--fd={fd}", "--workers=2", "fastapi_flags:app")
        self.assertEqual({json.loads(page)["visits"] for page in self.pages()}, set(range(1, REQUESTS + 1)))
        self.kv.put_json("flags/sale", True)
        until("all workers have the flag", lambda: all(json.loads(page)["sale"] for page in self.pages()))
        self.assert_stops_cleanly()

    def test_django(self):
        self.serve("uvicorn", "--fd={fd}", "--lifespan=off", f"{APPLICATIONS}.site:asgi")
        self.assert_django_works()


class CeleryTests(ApplicationCase):
    def worker(self, pool, *tasks):
        self.start("celery", f"--app={APPLICATIONS}.tasks", "worker", f"--pool={pool}", "--concurrency=3")
        send = f"from {APPLICATIONS}.tasks import app; [app.send_task(name) for name in {tasks}]"
        subprocess.run([sys.executable, "-c", send], cwd=self.directory, env=self.environment, check=True)

    def assert_tasks_work(self, pool):
        self.worker(pool, *["count"] * REQUESTS)
        until("all tasks have counted", lambda: self.kv.get_json("counter") == REQUESTS or "Traceback" in self.log())
        self.assert_stops_cleanly()

    def test_prefork(self):
        self.assert_tasks_work("prefork")

    def test_gevent(self):
        self.assert_tasks_work("gevent")

    def test_soft_time_limit_leaves_the_queue_of_a_lock(self):
        with self.kv.lock("taken"):
            self.worker("prefork", "wait")
            until("the task was interrupted", lambda: self.kv.get("interrupted") is not None)
            until("it has left the queue", lambda: self.kv.count("taken/") == 1)
