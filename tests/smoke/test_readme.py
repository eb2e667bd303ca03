"""The README's commands and its Python program work, and print what it shows."""

import re

from tests import ROOT
from tests.support.manual.documentation import DocumentationCase

_PROGRAM = re.compile(r"^```python\n.*?^```$", re.DOTALL | re.MULTILINE)
_WITH_CURL = re.compile(r"^```console\n\$ curl .*?^```$", re.DOTALL | re.MULTILINE)
_PRINTED = re.compile(r"print\(.*\)  # (.*\n)")  # The comment is the output.


def with_command_to_run_it(program: re.Match[str]) -> str:
    """Add to a Python block the instructions to save and run it, with the output that its comments show."""
    output = "".join(_PRINTED.findall(program[0]))
    return f"Save this as `readme.py`:\n\n{program[0]}\n\n```console\n$ python readme.py\n{output}```"


class ReadmeTests(DocumentationCase):
    def test_readme(self) -> None:
        """``make serve`` starts a member that ``tkv`` and the program can use."""
        page = _PROGRAM.sub(with_command_to_run_it, (ROOT / "README.md").read_text())
        # This tier needs only Python. tests/system/docs/test_http_page.py runs the block with curl.
        page = _WITH_CURL.sub("", page)
        for command in ("make serve", "$ tkv put", "$ tkv get", "$ python readme.py"):
            self.assertIn(f"\n{command}", page)  # otherwise there would be nothing to run
        self.run_page(page)
