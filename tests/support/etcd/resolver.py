"""A Go program that uses etcd's name resolver: ``3.7.4/resolver/main.go``."""

from __future__ import annotations

import os
import subprocess
from hashlib import sha256
from pathlib import Path

from tests.support.cache import build_once, cached
from tests.support.etcd import V3_7
from tests.support.programs import require


def resolver_binary() -> Path:
    """Build it, once. The flags are those of ``make etcd``, so that Go finds the packages compiled already."""
    module = Path(__file__).parent / V3_7
    digest = sha256((module / "go.sum").read_bytes() + (module / "resolver/main.go").read_bytes()).hexdigest()[:12]

    def build(directory: Path) -> None:
        flags = ("-trimpath", "-gcflags=all=-dwarf=false", "-ldflags=-s -w")
        command = [require("go", package="golang-go"), "build", *flags, "-o", str(directory), "./resolver"]
        subprocess.run(command, cwd=module, env={**os.environ, "CGO_ENABLED": "0"}, timeout=1200, check=True)

    build_once(cached(f"resolver-{digest}"), build)
    return cached(f"resolver-{digest}") / "resolver"
