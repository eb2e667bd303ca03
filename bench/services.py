"""``tkv service`` and ``tkv render`` with 10,000 instances of 500 services. Run by ``python -m bench.services``."""

import itertools
import json
import os
import re
import selectors
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

from twisted.names import dns

from tests.support.clients.twistedkvctl import environment_at
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TLSFiles, TwistedkvProcess, cpu_seconds_of, free_ports
from twistedkv.client.discovery.instances import Instance
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest, RangeResponse

SERVICES, EACH = 500, 20
_QUERIES, _IN_FLIGHT = 50_000, 20
_IDLE_S = 30
_IN_FILE = 200  # The number of instances in the file. Each belongs to a service of its own.
_TEMPLATE = "{% for all in services().values() %}{% for each in all %}{{ each.address }}\n{% endfor %}{% endfor %}"


def instance(service: int, number: int) -> Instance:
    """An instance with an IP address of its own."""
    return Instance(f"s{service}", f"10.{service // 250}.{service % 250}.{number + 1}:8080")


def put_all(client: GrpcioClient, instances: Iterable[Instance]) -> None:
    """Register instances, each with a request of its own and 16 at a time."""
    with ThreadPoolExecutor(16) as pool:
        results = pool.map(client.call, [PutRequest(key=each.key, value=each.encoded()) for each in instances])
        assert not any(each.code for each in results)


def query(service: int, kind: int) -> bytes:
    """A query with EDNS, as resolvers send it."""
    message = dns.Message()
    message.queries = [dns.Query(f"s{service}.service.internal".encode(), kind)]
    message.additional = [dns.RRHeader(b"", dns.OPT, 1232, 0, dns.UnknownRecord(b""))]
    return bytes(message.toStr())


def answers(udp: socket.socket) -> int:
    """The number of records in the next response."""
    return int.from_bytes(udp.recv(2048)[6:8])


def rate(udp: socket.socket, pid: int, kind: int) -> str:
    """Ask about all services in turn. The first round finds nothing in the cache."""
    queries = itertools.cycle([query(each, kind) for each in range(SERVICES)])
    began_s, cpu_s = time.monotonic(), cpu_seconds_of(pid)
    for number in range(_QUERIES + _IN_FLIGHT):
        if number >= _IN_FLIGHT:
            assert answers(udp) == EACH
        if number < _QUERIES:
            udp.send(next(queries))
    return f"{_QUERIES / (time.monotonic() - began_s):,.0f}; {_QUERIES / (cpu_seconds_of(pid) - cpu_s):,.0f}"


def delay(udp: socket.socket, client: GrpcioClient) -> str:
    """The time from before a put until DNS has its address."""
    times_ms = []
    for service in range(200):
        new, asking, began_s = instance(service, EACH), query(service, dns.A), time.monotonic()
        assert not client.call(PutRequest(key=new.key, value=new.encoded())).code
        while udp.send(asking) and answers(udp) == EACH:
            time.sleep(0.001)  # noqa: TID251 - leaves the cores to the servers
        times_ms.append(1000 * (time.monotonic() - began_s))
    return f"{statistics.median(times_ms):.0f} ms; {max(times_ms):.0f} ms"


def idle(pid: int) -> str:
    """The share of a core that a process uses."""
    cpu_s = cpu_seconds_of(pid)
    time.sleep(_IDLE_S)  # noqa: TID251 - the time that is measured
    return f"{100 * (cpu_seconds_of(pid) - cpu_s) / _IDLE_S:.2f} %"


def memory(pid: int) -> str:
    """The most memory that a process has had."""
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return f"{int(peak_kib) * 1024 / 1e6:.0f} MB"


def healthy_servers(stack: ExitStack) -> list[str]:
    """The URLs of a server for each instance of a file. One thread answers for all of them."""
    selector = selectors.DefaultSelector()
    listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(_IN_FILE)]
    for listener in listeners:
        selector.register(listener, selectors.EVENT_READ, listener)

    def answer() -> None:
        while True:
            for key, _ in selector.select():
                with suppress(OSError), key.data.accept()[0] as connection:
                    connection.recv(4096)
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

    threading.Thread(target=answer, daemon=True).start()
    return [f"http://127.0.0.1:{each.getsockname()[1]}/health" for each in listeners]


def file_of_services(name: str, checks: list[list[str]]) -> str:
    """A file for ``service register --file`` with a service for each list of checks. Names begin with ``name``."""
    services = [{"name": f"{name}-{at}", "address": "10.9.9.9:80", "checks": each} for at, each in enumerate(checks)]
    return json.dumps({"services": services})


def is_file_registered(client: GrpcioClient, name: str) -> bool:
    """Whether all instances of :func:`file_of_services` have their keys."""
    request = RangeRequest(key=f"services/{name}-".encode(), range_end=f"services/{name}.".encode(), count_only=True)
    response = client.call(request).message
    return isinstance(response, RangeResponse) and response.count == _IN_FILE


def row(*cells: object) -> None:
    """Print a row of the table."""
    sys.stdout.write(f"| {' | '.join(map(str, cells))} |\n")
    sys.stdout.flush()


def main() -> None:
    """Print a table."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server = TwistedkvProcess(directory / "member", TLSFiles.make(directory / "tls"))
        stack.callback(server.kill9)
        server.start()
        client = stack.enter_context(closing(GrpcioClient(server)))
        put_all(client, itertools.starmap(instance, itertools.product(range(SERVICES), range(EACH))))

        def tkv(*arguments: str) -> int:
            command = [sys.executable, "-m", "twistedkv.cli", *arguments]
            environment = environment_at(directory, server)
            process = subprocess.Popen(command, cwd=directory, env=environment, stderr=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process.pid

        dns_port, http_port = free_ports(2)
        serving = tkv("service", "serve", f"--dns=:{dns_port}", f"--http=:{http_port}")
        udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        udp.connect(("127.0.0.1", dns_port))
        udp.settimeout(30)
        until("DNS answers", lambda: bool(udp.send(query(0, dns.A)) and answers(udp)))
        row("what", "measured", "aim")
        row("---", "---:", "---:")
        for name, kind in (("A", dns.A), ("SRV", dns.SRV)):
            row(f"{name} queries per second; per CPU second of `serve`", rate(udp, serving, kind), "5,000")
        row("from a put to DNS: median; slowest of 200", delay(udp, client), "100 ms")

        plain = tkv("service", "register", "s498", "10.9.9.9:80")
        checked = tkv("service", "register", "s499", "10.9.9.9:80", f"--check=http://127.0.0.1:{http_port}/health")
        until("both are there", lambda: all(udp.send(query(s, dns.A)) and answers(udp) > EACH for s in (498, 499)))
        with ThreadPoolExecutor(2) as pool:
            shares = pool.map(idle, (plain, checked))
            for name, share in zip(("without a check", "with an HTTP check each second"), shares, strict=True):
                row(f"CPU of a registration {name}", share, "0.5 %")

        (directory / "template").write_text(_TEMPLATE)
        reloads = directory / "reloads"  # for each, the number of instances in the file
        tkv("render", "template", "output", "--watch", "--", "sh", "-c", "grep -o :80 output | wc -l >> reloads")
        until("the file is written", lambda: bool(reloads.read_text()))
        last = str(int(reloads.read_text()) + 2 * SERVICES)
        put_all(client, itertools.starmap(instance, itertools.product(range(SERVICES), (EACH + 1, EACH + 2))))
        began_s = time.monotonic()
        until("the file has all changes", lambda: last in reloads.read_text().split())
        measured = f"{len(reloads.read_text().split()) - 1}; {time.monotonic() - began_s:.1f} s"
        row("reloads for 1,000 puts at once; time from the last put", measured, 1)

        for name, what, checks in (
            ("plain", "without checks", [[]] * _IN_FILE),
            ("checked", "with an HTTP check each second", [[url] for url in healthy_servers(stack)]),
            ("shared", "whose checks all ask one server", [[f"http://127.0.0.1:{http_port}/health"]] * _IN_FILE),
        ):
            (directory / name).write_text(file_of_services(name, checks))
            pid = tkv("service", "register", f"--file={name}")
            until("the file is registered", partial(is_file_registered, client, name))
            row(
                f"{_IN_FILE} instances from one file {what}: CPU; memory", f"{idle(pid)}; {memory(pid)}", "20 %; 100 MB"
            )
            os.kill(pid, signal.SIGTERM)


if __name__ == "__main__":
    main()
