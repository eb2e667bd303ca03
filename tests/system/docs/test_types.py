"""The Python code in the manual and in ``examples``, and ordinary use of the client, pass ``mypy --strict``."""

import re
import subprocess
import sys
from pathlib import Path
from textwrap import indent
from typing import Final

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.manual.documentation import blocks
from tests.support.manual.examplefiles import EXAMPLES
from tests.system.docs.examples import PROGRAM, python_examples

# The libraries in the last section have no annotations, or too few.
_CONFIG: Final = f"""
[mypy]
mypy_path = {ROOT}
cache_dir = /dev/null
follow_imports = silent
strict = True

[mypy-apscheduler.*,celery.*,django.*,treq.*,aetcd.*,etcd3gw.*,lmdb.*,zope.*]
follow_imports = skip
follow_imports_for_stubs = True
ignore_missing_imports = True
"""
# What an example needs if it has this text. Parts of Twisted lack annotations, and its reactor is a module to mypy.
_EXEMPTIONS: Final = {
    "from twisted.application": "allow-untyped-calls",
    "from twisted.trial": "allow-untyped-calls",
    "from celery": "allow-untyped-decorators",
    "reactor.stop": "disable-error-code=misc",
}

_ORDINARY_USE: Final = """
import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from typing import assert_type

from twistedkv.client import *


def read(mirror: Mirror | BlockingMirror) -> Mapping[bytes, bytes]:
    instances_in(mirror.items())
    assert_type(list(mirror.keys()), list[bytes])
    assert_type([key for key in mirror], list[bytes])
    assert_type(dict(mirror.items()), dict[bytes, bytes])
    assert_type(mirror.get("a"), bytes | None)
    assert "a" in mirror and b"a" in mirror and mirror["a"] == mirror[b"a"]
    mirror[1]  # type: ignore[index]
    return mirror


async def use(kv: Client, minute: timedelta) -> None:
    async with AsyncExitStack() as stack:
        assert_type(await stack.enter_async_context(Client(timeout_s=minute)), Client)
        assert_type(await stack.enter_async_context(kv.mirror("a")), Mirror)
        assert_type(await stack.enter_async_context(kv.mirror_text("a")), DecodedMirror[str])
        assert_type(await stack.enter_async_context(kv.lease(minute)), Lease)
        assert_type(await stack.enter_async_context(kv.lock("a", ttl_s=minute, timeout_s=minute)), Lock)
        assert_type(await stack.enter_async_context(kv.leading("a", ttl_s=minute)), Leading)
        assert_type(await stack.enter_async_context(kv.register("a", ttl_s=minute)), Registration)
        assert_type(await stack.enter_async_context(kv.watch("a")), Changes)
        assert_type(await stack.enter_async_context(kv.catalog("a")), Catalog)
    assert_type(await asyncio.create_task(kv.get("a")), KeyValue | None)
    assert_type(await asyncio.wait_for(kv.count(), 1), int)
    assert_type(await asyncio.gather(kv.put("a", "", ttl_s=minute), kv.delete("a")), tuple[int, bool])
    async with asyncio.TaskGroup() as group:
        assert_type(group.create_task(kv.update("a", lambda old: "", ttl_s=minute)), asyncio.Task[bytes])


def use_blocking(kv: BlockingClient, minute: timedelta) -> None:
    with ExitStack() as stack:
        assert_type(stack.enter_context(kv.mirror("a")), BlockingMirror)
        assert_type(stack.enter_context(kv.mirror_text("a")), BlockingDecodedMirror[str])
        stack.enter_context(kv.lease(minute)).when_lost(minute)
        stack.enter_context(kv.leading("a")).sleep(minute)
        stack.enter_context(kv.catalog("a")).when_changed("a", minute)
"""

_EXCERPTS: Final = "recipes.md"  # This page shows parts of the files in examples.


def _client_page(examples: list[str]) -> list[str]:
    """The complete programs, and one function with all examples that are pasted at the prompt one after the other."""
    programs = [code for code in examples if PROGRAM.search(code)]
    pasted = "\n".join(code for code in examples if code not in programs)
    return [*programs, "async def at_the_prompt() -> None:\n" + indent(pasted, "    ")]


def _modules() -> dict[str, str]:
    """The source of each example, by the name of a module."""
    modules = {"ordinary_use": _ORDINARY_USE, "locks_md": "\n".join(python_examples("reference/locks.md"))}
    for page in [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md"))]:
        if page.name == _EXCERPTS:
            continue
        examples = [block.code for block in blocks(page.read_text()) if block.language == "python"]
        for number, code in enumerate(_client_page(examples) if page.name == "client.md" else examples):
            modules[re.sub(r"\W", "_", f"{page.name}_{number}")] = code
    return modules | {path.stem: path.read_text() for path in EXAMPLES.rglob("*") if path.suffix in (".py", ".tac")}


class TypeTests(SynchronousTestCase):
    def test_mypy(self) -> None:
        """mypy finds no error. The name of a file in its output has the page, and the number of the example."""
        directory = Path(self.mktemp())
        directory.mkdir()
        (directory / "mypy.ini").write_text(_CONFIG)
        for name, code in _modules().items():
            flags = [f"# mypy: {flag}" for text, flag in _EXEMPTIONS.items() if text in code]
            (directory / f"{name}.py").write_text("\n".join([code, *flags]))
        done = subprocess.run(
            [sys.executable, "-m", "mypy", "."], cwd=directory, capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
