"""Builds the applications outside the checkout, once for each version of their sources.

``python -m tests.applications.programs`` builds all of them. It needs Maven, Java 25, Go 1.27 and micromamba.
"""

import os
import shutil
import subprocess
import sys
from hashlib import sha256
from pathlib import Path
from typing import Final

from tests import ROOT
from tests.support.etcd import V3_7
from tests.support.install.cache import build_once, cached
from tests.support.install.conda import install
from tests.support.manual.examplefiles import example
from tests.support.programs import require

# For each release of Spring Cloud Consul, the releases of Spring Boot and Spring Cloud.
_SPRING: Final = {"4.3": ("3.5.16", "2025.0.0"), "5.1": ("4.2.1", "2026.0.1")}
_TEMPLATE_RELEASE: Final = "v0.41.1"
_OPENTOFU_RELEASE: Final = "1.11.5"
_PATRONI_RELEASE: Final = "4.1.6"
_MAVEN_GOALS: Final = (
    "org.apache.maven.plugins:maven-compiler-plugin:3.16.0:compile",
    "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies",
)


def spring_class_path(release: str) -> str:
    """Return the class path of the Spring application with this release of Spring Cloud Consul."""
    boot, cloud = _SPRING[release]
    versions = (f"-Dboot.version={boot}", f"-Dcloud.version={cloud}")
    target = _built("spring", "mvn", "maven", "--batch-mode", "--quiet", *versions, *_MAVEN_GOALS) / "target"
    return f"{target}/classes:{target}/dependency/*"


def go_program() -> Path:
    """Return the path of the program that uses Consul's Go library."""
    return _built("go", "go", "golang-go", "build", "-buildvcs=false", "-o", "application") / "application"


def etcd_go_example() -> Path:
    """Return the path of the manual's program for etcd's Go client."""
    return etcd_go_program(example("etcd/main.go"))


def etcd_go_program(source: Path) -> Path:
    """Build a Go program with the modules of etcd 3.7, and return its path."""
    module = ROOT / "tests" / "support" / "etcd" / V3_7
    digest = sha256(source.read_bytes() + (module / "go.sum").read_bytes()).hexdigest()[:12]

    def build(directory: Path) -> None:
        # These are the flags of `make etcd`, so Go reuses the packages that it has compiled there.
        flags = ("-trimpath", "-gcflags=all=-dwarf=false", "-ldflags=-s -w")
        command = [require("go", package="golang-go"), "build", *flags, "-o", str(directory / "example"), str(source)]
        subprocess.run(command, cwd=module, env=os.environ | {"CGO_ENABLED": "0"}, timeout=1200, check=True)

    build_once(directory := cached(f"etcd-go-example-{digest}"), build)
    return directory / "example"


def consul_template() -> Path:
    """Return the path of consul-template, which is built from its Go module."""

    def build(directory: Path) -> None:
        command = [
            require("go", package="golang-go"),
            "install",
            f"github.com/hashicorp/consul-template@{_TEMPLATE_RELEASE}",
        ]
        subprocess.run(command, cwd=directory, env=os.environ | {"GOBIN": str(directory)}, timeout=1200, check=True)

    build_once(directory := cached(f"consul-template-{_TEMPLATE_RELEASE}"), build)
    return directory / "consul-template"


def opentofu() -> Path:
    """Return the path of OpenTofu from conda-forge."""
    directory = cached(f"opentofu-{_OPENTOFU_RELEASE}")
    build_once(directory, lambda target: install(target, f"opentofu={_OPENTOFU_RELEASE}"))
    return directory / "bin" / "tofu"


def patroni_packages() -> Path:
    """Return a directory for ``PYTHONPATH`` that has Patroni and its dependencies."""

    def build(directory: Path) -> None:
        packages = (f"patroni[consul,etcd3]=={_PATRONI_RELEASE}", "psycopg[binary]")
        command = [sys.executable, "-m", "pip", "install", "--quiet", f"--target={directory}", *packages]
        subprocess.run(command, stdin=subprocess.DEVNULL, timeout=1200, check=True)

    build_once(directory := cached(f"patroni-consul-etcd3-{_PATRONI_RELEASE}-{sys.implementation.cache_tag}"), build)
    return directory


def _built(folder: str, tool: str, package: str, *arguments: str) -> Path:
    """Return a copy of ``folder`` in the cache, in which ``tool`` from the Debian ``package`` has run."""
    sources = sorted(filter(Path.is_file, (Path(__file__).parent / folder).iterdir()))
    digest = sha256(b"".join(map(Path.read_bytes, sources)) + " ".join(arguments).encode()).hexdigest()[:12]

    def build(directory: Path) -> None:
        for source in sources:
            shutil.copy(source, directory)
        command = [require(tool, package=package), *arguments]
        subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, timeout=1200, check=True)

    build_once(directory := cached(f"{folder}-application-{digest}"), build)
    return directory


if __name__ == "__main__":
    try:
        for release in _SPRING:
            spring_class_path(release)
        go_program()
        etcd_go_example()
        consul_template()
        opentofu()
        patroni_packages()
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"cannot build the applications: {error}")
