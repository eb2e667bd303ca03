"""Generates the ``*_pb2`` modules of ``twistedkv.pb`` from its ``.proto`` files, or checks that they are up to date.

``make generate`` writes them; with ``--check``, the exit status is 1 if one is outdated. This needs grpcio-tools; a
running server only needs protobuf, of the version in the head of the modules or later.

The messages are registered in our own descriptor pool (``twistedkv.pb.pool``). In protobuf's default pool they would
collide with those of any etcd client library in the same process.
"""

import sys
import tempfile
from pathlib import Path

from grpc_tools import protoc

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = ROOT / "twistedkv" / "pb"
_POOL_IMPORT = "from google.protobuf import descriptor_pool as _descriptor_pool\n"
_OUR_IMPORT = "from twistedkv.pb import pool as _descriptor_pool\n"
_UNCHECKED = "# mypy: ignore-errors\n"  # The stubs leave type arguments out, which would stop the compiled build.


def generate() -> dict[Path, str]:
    """Return the path and text of every generated file, without writing it.

    Raises:
        RuntimeError: protoc failed, or its output has an unexpected form.
    """
    sources = sorted(PACKAGE.glob("*.proto"))
    with tempfile.TemporaryDirectory() as scratch:
        arguments = ["protoc", f"-I{ROOT}", f"--python_out={scratch}", f"--pyi_out={scratch}", *map(str, sources)]
        if protoc.main(arguments) != 0:
            raise RuntimeError("protoc failed, see its message above")
        made = {}
        for path in sorted((Path(scratch) / "twistedkv" / "pb").iterdir()):
            text = path.read_text()
            if path.suffix == ".py":
                if _POOL_IMPORT not in text:
                    raise RuntimeError(f"{path.name}: protoc's import of descriptor_pool has changed")
                text = text.replace(_POOL_IMPORT, _OUR_IMPORT)
            else:
                text = _UNCHECKED + text
            made[PACKAGE / path.name] = text
    return made


def main(arguments: list[str]) -> int:
    """Write the modules, or with ``--check`` list the outdated ones. Returns the exit status."""
    stale = [(path, text) for path, text in generate().items() if not path.exists() or path.read_text() != text]
    if "--check" in arguments:
        for path, _ in stale:
            print(f"{path.relative_to(ROOT)} is outdated: run make generate", file=sys.stderr)
        return 1 if stale else 0
    for path, text in stale:
        path.write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
