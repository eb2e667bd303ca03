"""Programs in Go that use etcd's client. Each is built when it is first needed."""

import os
import subprocess
from hashlib import sha256
from pathlib import Path
from typing import Final

from tests.support.etcd import V3_7
from tests.support.install.cache import build_once, cached
from tests.support.programs import require

_MODULE: Final = Path(__file__).parent / V3_7


def resolver_binary() -> Path:
    """A program that uses etcd's name resolver: ``3.7.4/resolver/main.go``."""
    return _built("./resolver", _MODULE / "resolver/main.go")


def benchmark_binary() -> Path:
    """etcd's own load generator, unchanged."""
    return _built("go.etcd.io/etcd/v3/tools/benchmark")


def _built(package: str, *sources: Path) -> Path:
    """Build a program, once. The flags are those of ``make etcd``, so that Go finds the packages compiled already."""
    name = package.rpartition("/")[2]
    digest = sha256(b"".join(each.read_bytes() for each in (_MODULE / "go.sum", *sources))).hexdigest()[:12]

    def build(directory: Path) -> None:
        flags = ("-trimpath", "-gcflags=all=-dwarf=false", "-ldflags=-s -w")
        command = [require("go", package="golang-go"), "build", *flags, "-o", str(directory), package]
        subprocess.run(command, cwd=_MODULE, env={**os.environ, "CGO_ENABLED": "0"}, timeout=1200, check=True)

    build_once(cached(f"{name}-{digest}"), build)
    return cached(f"{name}-{digest}") / name
