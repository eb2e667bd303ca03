"""The client for programs without an event loop, with a real server."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from threading import Thread

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess
from twistedkv.client import BlockingClient, Change, CompactedError, Key, KVError, NotElectedError
from twistedkv.pb.history_pb2 import ChangesRequest
from twistedkv.pb.methods import CHANGES, COMPACT
from twistedkv.pb.rpc_pb2 import CompactionRequest

TTL_S = 2

# What these programs print shows that they have come to their end.
_PROGRAM = """
import os, signal, sys, warnings
from twistedkv.client import BlockingClient

warnings.filterwarnings("ignore", ".*multi-threaded, use of fork")  # about any thread
url, ca_file, cert_file, key_file = sys.argv[1:]
kv = BlockingClient(url, ca_file=ca_file, cert_file=cert_file, key_file=key_file)
"""
_FORKS = """
import gc, threading

def write(number):
    for count in range(200):
        kv.put(f"w/{number}", str(count))

config = kv.mirror("config/")
kv.put("config/a", "1")
assert dict(config) == {b"config/a": b"1"}, dict(config)
leading = kv.leading("boss")
with leading, kv.watch(prefix="w/") as changes, kv.lease(5) as lease, kv.lock("job", lease) as lock:
    leading.when_leader()
    writer = threading.Thread(target=write, args=(0,))
    writer.start()
    for number in range(2):
        child = os.fork()
        if child == 0:
            gc.collect()
            assert not (lease.is_alive or leading.is_leader)
            kv.put("config/a", str(number))
            while config["config/a"] != b"%d" % number:
                pass
            try:
                lock.release()
            except RuntimeError:
                sys.exit(3)  # runs the end of each block
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3
    writer.join()
    assert [int(next(changes).value) for _ in range(200)] == list(range(200))
    assert kv.txn([lock.held, leading.held]) and lease.is_alive
print("done")
"""
# While the client's thread imports a module for its first connection, the process is forked.
_FORK_DURING_IMPORT = """
import threading, time

class SlowImport:
    def find_spec(self, name, path=None, target=None):
        if name == "encodings.idna":
            importing.set()
            time.sleep(0.2)

importing = threading.Event()
sys.meta_path.insert(0, SlowImport())
threading.Thread(target=kv.put, args=("a", "1")).start()
importing.wait()
child = os.fork()
if child == 0:
    signal.alarm(20)
    "localhost".encode("idna")
    kv.put("b", "1")
    os._exit(0)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
_DAEMON_THREAD = """
import threading

def serve():
    with kv.register("workers/7", "here", ttl_s=600):
        registered.set()
        threading.Event().wait()

registered = threading.Event()
workers = kv.mirror("workers/", on_change=lambda change: None)
assert len(workers) == 0
threading.Thread(target=serve, daemon=True).start()
registered.wait()
print(kv.get("workers/7").value)
"""
_LEASE_THAT_REMAINS = """
import asyncio
from twistedkv.client import Client

async def announce():
    async with Client(url, ca_file=ca_file, cert_file=cert_file, key_file=key_file) as client:
        lease = client.lease(600)
        await lease.grant()
        await client.put("news", "today", lease)

asyncio.run(announce())
print(kv.get("news").value)
"""
_CTRL_C = """
import threading
interrupt = threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT))
with kv.lease(5) as first, kv.lock("job", first), kv.lease(5) as second:
    try:
        interrupt.start()
        kv.lock("job", second).acquire()
    except KeyboardInterrupt:
        while len(kv.get_prefix("job/")) > 1:
            pass
        print("interrupted")
"""
_POOLS = """
import multiprocessing

if __name__ == "__main__":
    kv.put("a", "1")
    for method in multiprocessing.get_all_start_methods():
        with multiprocessing.get_context(method).Pool(1) as pool:
            print(*(pair.value.decode() for pair in pool.map(kv.get, ["a", "a"])))
"""


class BlockingClientTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)
        self.kv = self.connect(self.server)

    def connect(self, server: ServerProcess) -> BlockingClient:
        kv = BlockingClient(server.endpoint, **self.files(server), timeout_s=HANG_S)
        self.addCleanup(kv.close)
        return kv

    @staticmethod
    def files(server: ServerProcess) -> dict[str, str]:
        tls = server.tls
        assert tls is not None
        return {"ca_file": str(tls.ca), "cert_file": str(tls.client_cert), "key_file": str(tls.client_key)}

    def run_program(self, program: str) -> str:
        """Run a program with ``kv``, which must not write to standard error, and return what it prints."""
        path = self.directory / "program.py"
        path.write_text(_PROGRAM + program)
        done = subprocess.run(
            [sys.executable, str(path), self.server.endpoint, *self.files(self.server).values()],
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=False,
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        return done.stdout

    def test_messages(self) -> None:
        """Each write stores its message."""
        kv = self.kv
        writes = [
            lambda text: kv.put("k", "1", message=text),
            lambda text: kv.put_json("k", 2, ttl_s=60, message=text),
            lambda text: kv.update("k", lambda old: "3", message=text),
            lambda text: kv.update_json("k", lambda old: 4, ttl_s=60, message=text),
            lambda text: kv.delete("k", message=text),
            lambda text: kv.txn(then=[Key("k").put("5")], message=text),
            lambda text: kv.delete_prefix("k", message=text),
        ]
        for number, write in enumerate(writes):
            write(str(number))
        stored = kv.call(CHANGES, ChangesRequest(key=b"k", range_end=b"l")).revisions
        self.assertEqual([each.message for each in stored], list("6543210"))

    def test_keys(self) -> None:
        """Calls return their results, and raise the errors of the server."""
        revision = self.kv.put("k", "1")
        self.kv.put("k", "2")
        pair, past = self.kv.get("k"), self.kv.get("k", revision)
        assert pair is not None
        assert past is not None
        self.assertEqual((pair.value, past.value, self.kv.get("x")), (b"2", b"1", None))
        self.assertEqual([each.key for each in self.kv.scan("k")], [b"k"])
        self.kv.call(COMPACT, CompactionRequest(revision=pair.mod_revision))
        self.assertRaises(CompactedError, self.kv.get, "k", revision)
        self.assertRaises(CompactedError, next, self.kv.watch("k", revision=revision))
        self.assertRaises(ValueError, BlockingClient, "ftp://kv")

    def test_updates_and_locks_in_threads(self) -> None:
        """No increment is lost, whether by an update whose function uses the client, or under a shared lock."""
        lock = self.kv.lock("job")

        def work(_: int) -> None:
            self.kv.update_json("n/updated", lambda old: old + 1 + self.kv.count("none/"), default=0)
            with lock:
                self.kv.put_json("n/locked", self.kv.get_json("n/locked", 0) + 1, ttl_s=600)

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(work, range(24)))
        with self.kv.mirror_text("n/") as numbers:
            self.assertEqual((dict(numbers), numbers.is_current), ({"locked": "24", "updated": "24"}, True))
        self.assertEqual([pair.value for pair in self.kv.scan("n/", keys_only=True)], [b"", b""])

    def test_threads(self) -> None:
        """Threads share a client. Each gets the results of its own calls."""

        def count(_: int) -> None:
            counter = Key("counter")
            while True:
                found = self.kv.get("counter")
                value = 0 if found is None else int(found.value)
                condition = counter.is_missing if found is None else counter.mod_revision == found.mod_revision
                if self.kv.txn([condition], [counter.put(str(value + 1))]):
                    return

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(count, range(40)))
        found = self.kv.get("counter")
        assert found is not None
        self.assertEqual(found.value, b"40")

    def test_watch_yields_changes_that_arrive_together(self) -> None:
        """They come in order and only once, and are followed by later ones."""
        keys = [b"c/%d" % number for number in range(50, 0, -1)]
        with self.kv.watch(prefix="c/") as changes:
            for part in (keys[:30], keys[30:31], keys[31:]):
                self.kv.txn(then=[Key(key).put("") for key in part])
                self.assertEqual([next(changes).key for _ in part], part)

    def test_watch(self) -> None:
        """A watch is an iterator that another thread can end."""
        seen: SimpleQueue[Change | None] = SimpleQueue()
        with self.kv.watch(prefix="c/") as changes:

            def read() -> None:
                for change in changes:
                    seen.put(change)
                seen.put(None)

            reading = Thread(target=read)
            reading.start()
            self.kv.put("c/1", "x")
            self.assertEqual(seen.get(timeout=HANG_S).key, b"c/1")  # type: ignore[union-attr]
            changes.close()
            self.assertIsNone(seen.get(timeout=HANG_S))
            reading.join()

    def test_lock(self) -> None:
        """Who waits for a lock can give up, and is then no longer in the queue."""
        with self.kv.lease(5) as lease, self.kv.lock("job", lease) as lock, self.kv.lease(5) as other:
            self.assertTrue(self.kv.txn([lock.held]))
            second = self.kv.lock("job", other)
            self.assertRaises(TimeoutError, second.acquire, 0.1)
            lock.release()
            second.acquire(HANG_S)
            self.assertGreater(second.revision, 0)
        self.assertEqual(self.kv.get_prefix("job/"), [])

    def test_threads_share_a_lock(self) -> None:
        """A thread whose own acquire has failed cannot release the lock, but one that it is handed to can."""
        with self.kv.lease(60) as lease, ThreadPoolExecutor(1) as other:
            for lock in self.kv.lock("job"), self.kv.lock("job", lease):
                with lock:
                    self.assertIs(other.submit(lock.acquire, blocking=False).result(), False)
                    self.assertIsInstance(other.submit(lock.release).exception(), RuntimeError)
                    self.assertIsInstance(other.submit(lock.acquire, 0.01).exception(), TimeoutError)
                    self.assertIsInstance(other.submit(lock.release).exception(), RuntimeError)
                    self.assertTrue(self.kv.txn([lock.held]))
                self.assertIs(lock.acquire(0), True)
                other.submit(lock.release).result()
                self.assertEqual(self.kv.count("job/"), 0)

    def test_only_a_block_enters_the_lock_again(self) -> None:
        with self.kv.lease(60) as lease:
            holder = self.kv.lock("job", lease)
            holder.acquire()
            for lock in holder, self.kv.lock("job", lease):
                self.assertRaises(TimeoutError, lock.acquire, 0.1)
            holder.release()
            with holder, self.kv.lock("job", lease, timeout_s=HANG_S) as inner:
                self.assertEqual(inner.revision, holder.revision)
            self.assertEqual(self.kv.count("job/"), 0)

    def test_mirror_starts_when_it_is_read(self) -> None:
        """A mirror starts when it is first read. Its callback may use the client."""
        copied: SimpleQueue[int] = SimpleQueue()
        self.kv.put("config/a", "1")
        config = self.kv.mirror("config/", lambda change: copied.put(self.kv.put("copy", change.value or "")))
        self.assertEqual(repr(config), "<mirror of 'config/': not read yet>")
        self.assertEqual(dict(config), {b"config/a": b"1"})
        self.assertEqual(repr(config), "<mirror of 'config/': {b'config/a': b'1'}>")
        self.kv.put("config/a", "2")
        copied.get(timeout=HANG_S)
        found = self.kv.get("copy")
        assert found is not None
        self.assertEqual((found.value, config["config/a"]), (b"2", b"2"))

    def test_leading(self) -> None:
        """The function is called again if the leadership was lost while it ran, and otherwise its result returned."""
        terms: list[int] = []

        def work() -> str:
            terms.append(leading.revision)
            if len(terms) == 1:
                self.kv.delete_prefix("boss/")
                leading.sleep(HANG_S)
            elif len(terms) == 2:
                self.kv.delete_prefix("boss/")
                while leading.is_leader:
                    pass
            return "done"

        with self.kv.leading("boss", ttl_s=TTL_S) as leading:
            self.assertEqual(leading.run(work), "done")
            with self.assertRaises(NotElectedError):
                leading.run(self.kv.leading("another election").sleep)
        self.assertEqual(len(set(terms)), 3)
        self.assertRaises(NotElectedError, leading.sleep)

    def test_waits_return_true(self) -> None:
        """A wait that succeeds is true, as with ``threading.Event``."""
        with self.kv.leading("boss") as leading, self.kv.lease(60) as lease:
            results = [leading.when_leader(HANG_S), self.kv.election("other", lease).campaign("me", HANG_S)]
        self.assertEqual([*results, leading.when_lost(0), lease.when_lost(0)], [True] * 4)

    def test_async_work(self) -> None:
        """Its coroutine would run outside of the leadership, or never."""

        async def work() -> int:
            return 42

        with self.kv.leading("boss") as leading:
            self.assertRaises(TypeError, leading.run, work)

    def test_generators_that_use_the_client(self) -> None:
        """An argument can be a generator that reads keys."""
        revision = self.kv.put("a/1", "1")
        self.assertTrue(self.kv.txn(Key(pair.key).exists for pair in self.kv.scan("a/")))
        self.assertEqual(list(self.kv.times(pair.mod_revision for pair in self.kv.scan("a/"))), [revision])

    def test_outage(self) -> None:
        """After the server was away for longer than the lease, everything goes on by itself."""
        with (
            self.kv.leading("boss", ttl_s=TTL_S) as leading,
            self.kv.register("workers/7", "here", TTL_S),
            self.kv.mirror("config/") as config,
        ):
            leading.when_leader()
            before = self.kv.put("config/a", "0")
            self.server.kill9()
            with self.assertRaises(NotElectedError):
                leading.sleep(HANG_S)
            self.server.start()
            leading.when_leader(HANG_S)
            revision = self.kv.put("config/a", "1")
            for registered in self.kv.watch("workers/7", revision=1):
                if registered.value and registered.revision > before:
                    break
            while config.revision < revision:
                leading.sleep(0.01)
            self.assertEqual(config["config/a"], b"1")

    def test_work_in_an_outage(self) -> None:
        """A leader's work that needs the server begins again after an outage."""
        attempts: list[int] = []

        def work() -> int:
            attempts.append(leading.revision)
            if len(attempts) == 1:
                self.server.kill9()
                try:
                    self.kv.put("a", "1")
                finally:
                    self.server.start()
            return len(attempts)

        with self.assertLogs("twistedkv.client") as log, self.kv.leading("boss", ttl_s=TTL_S) as leading:
            self.assertEqual(leading.run(work), 2)
        self.assertIn("will start again", "".join(log.output))

    def test_mirror_without_a_server(self) -> None:
        """A mirror that has no keys yet says why when it is read. It gets them as soon as a server responds."""
        self.kv.put("config/theme", "dark")
        self.server.kill9()
        kv = BlockingClient(self.server.endpoint, **self.files(self.server), timeout_s=0.5)
        self.addCleanup(kv.close)
        config = kv.mirror("config/")

        def read() -> str:
            try:
                return config["config/theme"].decode()
            except (KVError, TimeoutError) as error:  # on a busy machine, attempts also time out
                return str(error)

        until("the reason is known", lambda: "connection refused" in read())
        self.server.start()
        until("the mirror has the keys", lambda: read() == "dark")

    def test_forks(self) -> None:
        """A client works in each child process. What the parent does with it goes on undisturbed."""
        self.assertEqual(self.run_program(_FORKS), "done\n")

    def test_fork_during_an_import(self) -> None:
        """A child can import modules that the client's thread was importing in the parent."""
        self.assertEqual(self.run_program(_FORK_DURING_IMPORT), "0\n")

    def test_registered_by_a_daemon_thread(self) -> None:
        """The key is deleted when the program ends, although the thread never leaves its block.

        The program's own mirror still receives this change, when it cannot call its callback any more.
        """
        self.assertEqual(self.run_program(_DAEMON_THREAD), "b'here'\n")
        self.assertIsNone(self.kv.get("workers/7"))

    def test_lease_that_remains(self) -> None:
        """A program on asyncio may end without revoking a lease, so that its keys remain until it expires."""
        self.assertEqual(self.run_program(_LEASE_THAT_REMAINS), "b'today'\n")

    def test_ctrl_c(self) -> None:
        """Ctrl-C ends a call that waits, and takes it back."""
        self.assertEqual(self.run_program(_CTRL_C), "interrupted\n")

    def test_processes(self) -> None:
        """``multiprocessing`` can pass a client to processes, however it starts them."""
        self.assertEqual(set(self.run_program(_POOLS).splitlines()), {"1 1"})

    def test_closed(self) -> None:
        """After :meth:`close`, calls fail at once. It is no error for a mirror, which has no other end."""
        self.assertEqual(len(self.kv.mirror("config/")), 0)
        with self.assertNoLogs("twistedkv.client"):
            self.kv.close()
        self.assertRaises(KVError, self.kv.get, "k")
