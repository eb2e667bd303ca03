"""The Python examples of a page, the output that they announce, and a member to run them on."""

import atexit
import io
import re
import tokenize
from contextlib import ExitStack
from functools import cache
from pathlib import Path

from tests import ROOT
from tests.support.manual.documentation import blocks
from twistedkv import testing

# This matches an example that is a complete program.
PROGRAM = re.compile(r"^(asyncio\.run|react|with BlockingClient)\(", re.MULTILINE)


def python_examples(name: str) -> list[str]:
    """Return the Python examples of a page in ``docs``."""
    found = [block.code for block in blocks((ROOT / "docs" / name).read_text()) if block.language == "python"]
    assert found, f"no examples in {name}"
    return found


def announced(code: str) -> list[str]:
    """Return the expected output, from the comments after each ``print``."""
    comments = []
    for token in tokenize.generate_tokens(io.StringIO(code).readline):
        if token.type == tokenize.COMMENT and "print(" in token.line:
            comments += token.string.removeprefix("# ").split("  # ")
    return comments


@cache
def _shared_member() -> testing.ServerProcess:
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(testing.server())


def empty_member() -> testing.ServerProcess:
    """Return the member that the tests of this process share, without keys and leases."""
    member = _shared_member()
    member.clear()
    return member


def localized(code: str, member: testing.ServerProcess) -> str:
    """Replace the URL and the certificates of ``make serve`` with those of ``member``."""
    return code.replace("https://127.0.0.1:2379", member.url).replace("data/pki", str(Path(member.ca_file).parent))


def variables_for(member: testing.ServerProcess) -> dict[str, str]:
    """Return the variables that lead ``Client()`` to ``member``, whose certificates it has to find by itself."""
    return {"TWISTEDKVCTL_ENDPOINTS": member.url}
