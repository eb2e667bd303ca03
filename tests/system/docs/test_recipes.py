"""The programs in ``examples/python`` do what their docstrings and ``docs/recipes.md`` say."""

import os
import signal
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path
from select import select
from typing import IO

from twisted.trial.unittest import SynchronousTestCase

from tests.support.manual.examplefiles import example
from tests.support.servers.launchers.processes import HANG_S, free_ports
from tests.system.docs.examples import announced, empty_member, variables_for
from twistedkv.client import KeyValue
from twistedkv.pb.methods import LEASE_REVOKE
from twistedkv.pb.rpc_pb2 import LeaseRevokeRequest


class RecipeTests(SynchronousTestCase):
    """Each program runs in an empty directory."""

    def setUp(self) -> None:
        member = empty_member()
        self.kv = member.client(timeout_s=HANG_S)
        self.addCleanup(member.close_clients)
        self.environment = os.environ | variables_for(member)
        self.since = self.kv.put("test", self.id())  # watches begin here, after the changes of earlier tests
        self.directory = Path(self.mktemp())
        self.directory.mkdir()

    def copy(self, path: Path) -> None:
        (self.directory / path.name).write_text(path.read_text())

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start Python, and end it with the test."""
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

        def end() -> None:
            process.kill()
            process.communicate()

        self.addCleanup(end)
        return process

    def line(self, stream: IO[str] | None) -> str:
        assert stream is not None
        return stream.readline()

    def assert_prints(self, program: str, *lines: str) -> None:
        output, errors = self.start("-c", program).communicate(timeout=HANG_S)
        self.assertEqual((output.splitlines(), errors), (list(lines) or announced(program), ""))

    def test_settings(self) -> None:
        """The page shows the new text without a restart."""
        self.copy(example("python/flask_settings.py"))
        (port,) = free_ports(1)
        flask = self.start("-m", "flask", "--app", "flask_settings", "run", f"--port={port}")
        while f":{port}" not in self.line(flask.stderr):
            self.assertIsNone(flask.poll())

        def page() -> bytes:
            connection = HTTPConnection("127.0.0.1", port, timeout=HANG_S)
            connection.request("GET", "/")
            text = connection.getresponse().read()
            connection.close()
            return text

        self.assertEqual(page(), b"no motto")
        self.kv.put("settings/motto", "festina lente")
        while (text := page()) != b"festina lente":
            self.assertEqual(text, b"no motto")

    def test_fastapi(self) -> None:
        """The application has its flags from the start and counts visits, also when it is started a second time."""
        self.copy(example("python/fastapi_flags.py"))
        self.kv.put_json("flags/sale", True)
        program = """
import fastapi_flags, warnings
warnings.simplefilter("ignore")
from fastapi.testclient import TestClient
for _ in range(2):
    with TestClient(fastapi_flags.app) as web:
        print(*web.get("/").json().values())
"""
        self.assert_prints(program, "1 True True", "2 True True")

    def test_django(self) -> None:
        """The site closes without a restart."""
        self.copy(example("python/django_maintenance.py"))
        (self.directory / "urls.py").write_text("urlpatterns = []")
        program = """
import django, django.conf, django.test, django_maintenance
django.conf.settings.configure(MIDDLEWARE=["django_maintenance.middleware"], ROOT_URLCONF="urls", ALLOWED_HOSTS=["*"])
django.setup()
web = django.test.Client()
print(web.get("/").status_code)
django_maintenance.kv.put("site/closed", "Back at noon", ttl_s=60)
while (page := web.get("/")).status_code == 404:
    pass
print(page.status_code, page.text)
"""
        self.assert_prints(program, "404", "503 Back at noon")

    def test_background_job_fails_over(self) -> None:
        """One process runs the job. When that process is killed, the other one takes over."""
        self.copy(example("python/background_job.py"))
        program = "import background_job, threading; background_job.create_app(); threading.Event().wait()"
        first = self.start("-c", program)
        self.assertEqual(self.line(first.stdout), "cleaning up\n")
        second = self.start("-c", program)
        with self.kv.watch(prefix="processes/", revision=self.since) as changes:
            while len(self.kv.get_prefix("processes/")) < 2:
                next(changes)
        first.kill()
        self.assertEqual(self.line(second.stdout), "cleaning up\n")

    def test_daily_job_runs_once_a_day(self) -> None:
        """One of two programs runs the daily job, once.

        When that program ends, the other one runs the job the next day.
        """
        program = example("python/daily_job.py").read_text()
        programs = {name: self.start("-c", program.replace("gethostname()", f"{name!r}")) for name in ("a", "b")}
        self.assertIsNotNone(next(self.kv.watch("last-backup", revision=self.since)).value)
        first = programs.pop(self.kv.election("backup").leader().value.decode())
        (second,) = programs.values()
        with self.kv.watch(prefix="backup/", revision=self.since) as candidates:
            self.assertNotEqual(next(candidates).key, next(candidates).key)
        self.kv.delete("last-backup")  # as if it were tomorrow
        first.send_signal(signal.SIGINT)
        self.assertEqual(first.communicate(timeout=HANG_S)[0], "backing up\n")
        self.assertEqual(self.line(second.stdout), "backing up\n")

    def test_typed_settings(self) -> None:
        """An invalid value is an error at the start. Later it is logged once, and ignored, also after a fork."""
        self.copy(example("python/typed_settings.py"))
        self.kv.put("shop/page-size", "many")
        program = """
import logging, os, queue, sys, threading, warnings, logging.handlers
warnings.filterwarnings("ignore", ".*multi-threaded, use of fork")  # docs/client.md announces this warning.
from twistedkv.client import InvalidSettingsError
from typed_settings import Settings, app, kv, settings
try:
    settings.current
except InvalidSettingsError as error:
    print(*error.problems)
kv.put("shop/page-size", "50")
print(app.test_client().get("/").text)
log = queue.Queue()
logging.getLogger().addHandler(logging.handlers.QueueHandler(log))
kv.put("shop/page-size", "fifty")
print("shop/page-size" in log.get().getMessage(), flush=True)
if os.fork() == 0:
    print(app.test_client().get("/").text)
    kv.put("shop/page-size", "60")
    while settings.current.page_size != 60:
        pass
    print(log.qsize(), flush=True)
    os._exit(0)
os.wait()
changes = queue.Queue()
with kv.mirror_settings("shop/", Settings, lambda new: changes.put((new, kv.count("shop/")))):
    kv.put("shop/sale", "Yes")
    print(*changes.get(), "pydantic" in sys.modules)
"""
        changed = "Settings(page_size=60, sale=True) 2 False"
        self.assert_prints(program, "shop/page-size", "50 products", "True", "50 products", "0", changed)

    def candidates(self, prefix: str, count: int) -> list[KeyValue]:
        """Wait until a lock or an election has this many keys, and return them, the owner's first."""
        with self.kv.watch(prefix=prefix, revision=self.since) as changes:
            while len(pairs := self.kv.get_prefix(prefix)) != count:
                next(changes)
        return sorted(pairs, key=lambda pair: pair.create_revision)

    def test_apscheduler(self) -> None:
        """Only the leader runs jobs. It stops when it loses the leadership, and takes over from a killed leader."""
        program = example("python/apscheduler_leader.py").read_text()
        program = program.replace("minute=0", "second='*'").replace("ttl_s=10", "ttl_s=5")
        first = self.start("-c", program)
        self.assertEqual(self.line(first.stdout), "reporting\n")
        second = self.start("-c", program)
        leader, _ = self.candidates("scheduler/", 2)
        self.assertEqual(self.line(first.stdout), "reporting\n")
        self.assertEqual(select([second.stdout], [], [], 0)[0], [])
        self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=leader.lease))
        while (line := self.line(first.stdout)) != "stopped\n":
            self.assertEqual(line, "reporting\n")
        self.assertEqual([self.line(second.stdout) for _ in range(2)], ["reporting\n"] * 2)
        self.assertEqual(select([first.stdout], [], [], 0)[0], [])
        second.kill()
        self.assertEqual(self.line(first.stdout), "reporting\n")

    def test_celery_beat(self) -> None:
        """Only the owner of the lock sends tasks. Another takes over when it is killed, and stops without the lock."""
        program = example("python/celery_beat.py").read_text()
        (self.directory / "celery_beat.py").write_text(program.replace("crontab(minute=0)", "0.2"))
        self.environment |= {"CELERY_BROKER_URL": "memory://"}
        tkv = str(Path(sys.executable).with_name("tkv"))
        command = [tkv, f"--dial-timeout={HANG_S}s", "lock", "beat", "--ttl=5", "--"]
        command += [sys.executable, "-m", "celery", "-A", "celery_beat", "beat", "--loglevel=info"]

        def wait_for_task(beat: subprocess.Popen[str]) -> None:
            while "Sending due task report" not in (line := self.line(beat.stderr)):
                self.assertNotEqual(line, "")

        first = self.start(*command)
        wait_for_task(first)
        second = self.start(*command)
        self.candidates("beat/", 2)
        wait_for_task(first)
        self.assertEqual(select([second.stdout, second.stderr], [], [], 0)[0], [])
        first.kill()
        first.communicate(timeout=HANG_S)  # the scheduler shares the pipes, so it has ended too
        wait_for_task(second)
        (owner,) = self.candidates("beat/", 1)
        self.kv.delete(owner.key)
        second.communicate(timeout=HANG_S)
        self.assertEqual(second.returncode, 76)

    def test_services(self) -> None:
        """A client finds an instance that runs, and none after its end."""
        instance = self.start("-c", example("python/service_instance.py").read_text())
        self.assertIsNotNone(next(self.kv.watch(prefix="services/", revision=self.since)).value)
        self.assert_prints(example("python/service_client.py").read_text())
        instance.send_signal(signal.SIGINT)
        instance.communicate(timeout=HANG_S)
        self.assertEqual(self.kv.get_prefix("services/"), [])

    def test_twisted_worker(self) -> None:
        """SIGTERM releases the lock long before it would expire."""
        worker = self.start(str(example("python/twisted_worker.py")))
        self.assertEqual(self.line(worker.stdout), "working\n")
        self.assertEqual(len(self.kv.get_prefix("worker/")), 1)
        worker.terminate()
        self.assertEqual((worker.communicate(timeout=HANG_S), worker.returncode), (("", ""), 0))
        self.assertEqual(self.kv.get_prefix("worker/"), [])

    def test_rate_limit(self) -> None:
        """The third request is refused."""
        self.assert_prints(example("python/rate_limit.py").read_text())

    def test_deployment_gives_up_while_another_one_runs(self) -> None:
        """A deployment waits for the previous deployment, or gives up after its timeout."""
        program = example("python/deployment.py").read_text()
        self.assert_prints(program, "copying", "restarting")
        with self.kv.lock("deployment"):
            second = self.start("-c", program.replace("timeout_s=60", "timeout_s=0.1"))
            self.assertEqual(second.communicate(timeout=HANG_S), ("", "another deployment is running\n"))
            self.assertEqual(second.returncode, 1)
