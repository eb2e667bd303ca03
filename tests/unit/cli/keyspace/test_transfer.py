"""The format of the file that ``export`` writes."""

from pathlib import Path

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.failures import CommandError
from twistedkv.cli.keyspace import transfer


class ExportTests(MemoryCommandCase):
    commands = (transfer,)

    def test_env_file(self) -> None:
        """The name of another format is refused, unless an option chooses JSON or YAML."""
        self.put("a", "1")
        directory = Path(self.mktemp())
        directory.mkdir()
        for path in (directory / ".env", directory / "shop.env", directory / "shop.toml"):
            error = self.assertRaises(CommandError, self.tkv, "export", "-o", str(path))
            self.assertIn("JSON or YAML", str(error))
            self.assertFalse(path.exists())
            self.tkv("export", "-o", str(path), "--json")
            self.assertIn('"key": "a"', path.read_text())
