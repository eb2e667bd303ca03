"""Runs the commands of ``contrib/Dockerfile`` and of the Compose files as plain processes, without a container engine.

A container has its own network, mounts and process IDs, so paths and ports need no changes. It uses the programs of
this checkout. This needs root, and a process that :func:`tests.support.servers.faults.network.run_in_new_network` has
started.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final

import yaml

from tests import ROOT
from tests.support.servers.faults.network import Machine
from tests.support.servers.launchers.processes import HANG_S, ServerFailed, ServerProcess

DATA: Final = "/var/lib/twistedkv"
DOCKERFILE: Final = (ROOT / "contrib" / "Dockerfile").read_text()


def instructions(name: str) -> list[str]:
    """The arguments of each instruction of the Dockerfile that begins with these words."""
    return re.findall(rf"(?m)^{name} (.*)", DOCKERFILE)


def image_variables() -> dict[str, str]:
    """The variables that the Dockerfile sets."""
    return dict(each.split("=") for line in instructions("ENV") for each in line.split())


def compose_services(name: str, **variables: str) -> dict[str, Any]:
    """The services of a Compose file in ``contrib``, with each ``${NAME:-default}`` replaced."""
    text = (ROOT / "contrib" / name).read_text()
    text = re.sub(r"\$\{(\w+):-(.*?)\}", lambda found: variables.get(found[1]) or found[2], text)
    return dict(yaml.safe_load(text)["services"])


def as_user(user: str) -> list[str]:
    """The words before a command that runs as ``UID[:GID]``, with Docker's default group for an unknown user."""
    uid, _, gid = user.partition(":")
    # A change of the user would clear the signal with which `unshare --kill-child` ends the container.
    return ["setpriv", f"--reuid={uid}", f"--regid={gid or 0}", "--clear-groups", "--no-new-privs", "--pdeathsig=keep"]


class Container(ServerProcess):
    """A container, which is ready when its health check passes.

    Args:
        directory: its parent has a directory for each volume, and the file ``hosts``.
        service: as in a Compose file.
    """

    label = "container"

    def __init__(self, directory: Path, machine: Machine, service: Mapping[str, Any]) -> None:
        super().__init__(directory, name=directory.name)
        self._machine = machine
        self._service = service
        self._user = as_user(service.get("user") or instructions("USER")[0])
        self._volumes = [each.split(":") for each in service["volumes"]]
        directory.mkdir(exist_ok=True)
        hosts = directory.parent / "hosts"
        lines = hosts.read_text().splitlines() if hosts.exists() else ["127.0.0.1 localhost"]
        others = [line for line in lines if line.split()[1] != self.name]  # a new container has a new address
        hosts.write_text("\n".join([*others, f"{machine.address} {self.name}", ""]))
        for name, *_ in self._volumes:
            if not self.volume(name).exists():  # a new volume is a copy of the image's directory
                *options, _ = instructions("RUN install")[0].split()
                subprocess.run(["install", *options, self.volume(name)], check=True)

    def volume(self, name: str) -> Path:
        """The directory of a volume."""
        return self.directory.parent / f"volume-{name}"

    def execute(self, *command: str, text: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command as ``docker exec`` does, with ``text`` as its input."""
        enter = ["nsenter", f"--target={self._first_pid()}", "--mount", "--net", "--pid", "--wd", *self._user]
        variables = self._environment()
        return subprocess.run(
            [*enter, *command], env=variables, input=text, capture_output=True, text=True, timeout=HANG_S, check=False
        )

    def tkv(self, *arguments: str) -> str:
        """Run ``tkv`` in the container, and return its output."""
        done = self.execute("tkv", "--command-timeout=60s", *arguments)
        if done.returncode:
            raise ServerFailed(done.stderr)
        return done.stdout

    def health(self) -> int:
        """The exit status of the health check."""
        own = self._service.get("healthcheck", {}).get("test")
        return self.execute(*(own[1:] if own else json.loads(instructions("HEALTHCHECK .* CMD")[0]))).returncode

    def stop(self) -> int:
        """Send SIGTERM to the first process, as ``docker stop`` does, and return its exit status."""
        os.kill(self._first_pid(), signal.SIGTERM)
        return self.wait_for_end()

    def _first_pid(self) -> int:
        return int(Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text() or 0)

    def _healthy(self) -> bool:
        return "has started" in self.log_since() and self.health() == 0  # the log is cheaper to poll

    def _launch(self, output: BinaryIO, errors: BinaryIO) -> Any:
        return self._machine.run(super()._launch, output, errors)

    def _command(self) -> list[str]:
        steps: list[Sequence[object]] = [
            ["mount", "--bind", self.directory.parent / "hosts", "/etc/hosts"],
            ["mount", "--types=tmpfs", "tmpfs", "/var/lib"],
        ]
        for name, target, *options in self._volumes:
            steps.append(["mount", "--mkdir", "--bind", f"--options={(*options, 'rw')[0]}", self.volume(name), target])
        if not ROOT.is_relative_to("/tmp"):  # it would hide the checkout
            steps.append(["mount", "--types=tmpfs", "tmpfs", "/tmp"])
        command = [*json.loads(instructions("ENTRYPOINT")[0]), *self._service.get("command", ())]
        steps += [["cd", instructions("WORKDIR")[0]], ["exec", *self._user, *command]]
        script = " && ".join(shlex.join(map(str, step)) for step in steps)
        return ["unshare", "--pid", "--mount-proc", "--kill-child", "sh", "-c", script]

    def _environment(self) -> dict[str, str]:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return {"PATH": path, "PYTHONPATH": str(ROOT), **image_variables(), **self._service.get("environment", {})}
