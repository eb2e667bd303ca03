"""The command line of ``twistedkv`` and ``twistd twistedkv``, and its ``--help``."""

import os
import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path

from twisted.python import usage

from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.options import OPTIONS, Config
from twistedkv.config.sources import ConfigError, Option, parse_flags
from twistedkv.config.version import described_version

USAGE_STATUS = 2  # The exit status for an invalid configuration.
_HELP = {"--help", "-help", "-h"}
_VERSION = {"--version", "-version"}


class MemberOptions(usage.Options):
    """Parses the arguments after the word ``twistedkv`` into ``config``.

    It does not use Twisted's own parser, which accepts abbreviations, rejects ``--flag=true``, and reports errors
    with the whole help text and status 1.
    """

    synopsis = "[options]"
    config: Config

    @property
    def twistd(self) -> usage.Options | None:
        """The options of twistd, if it runs the member. Twisted's other runner, ``twist``, has no daemon options."""
        return self.parent if self.parent is not None and "pidfile" in self.parent else None

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """Read flags, environment and file. If they are invalid, print one line and exit with status 2."""
        arguments = list(sys.argv[1:] if options is None else options)
        if self.twistd is not None:
            _settle_pid_file(self.twistd)
        if not _HELP.isdisjoint(arguments):
            self.opt_help()
        if not _VERSION.isdisjoint(arguments):
            self.opt_version()
        if sys.platform == "win32":
            sys.stderr.write("twistedkv: the server does not run on Windows; run it in WSL, or on Linux\n")
            raise SystemExit(USAGE_STATUS)
        try:
            self.config = load_config(parse_flags(KNOWN, arguments, getattr(self.parent, "synonyms", ())), os.environ)
        except ConfigError as error:
            sys.stderr.write(f"twistedkv: {error}\n")
            raise SystemExit(USAGE_STATUS) from error

    def opt_help(self) -> None:
        """Print all options and exit."""
        _print(f"{self}\n")
        raise SystemExit(0)

    def opt_version(self) -> None:
        """Print the version of twistedkv and exit."""
        _print(f"twistedkv {described_version()}\n")
        raise SystemExit(0)

    def getSynopsis(self) -> str:
        """The first line of ``--help``. Twisted adds the program's name only to that of twistd."""
        return "Usage: twistedkv [options]" if self.parent is None else str(super().getSynopsis())

    def getUsage(self, width: int | None = None) -> str:
        """The text of ``--help``: all options by section."""
        columns = width or int(os.environ.get("COLUMNS") or 80)
        lines = []
        for section, options in sections():
            lines += ["", f"{section}:"]
            for option in options:
                lines.append(f"  --{option.flag}={option.kind.metavar}")
                lines += textwrap.wrap(
                    sentence(option),
                    columns,
                    initial_indent=" " * 8,
                    subsequent_indent=" " * 8,
                    break_on_hyphens=False,  # This keeps option names searchable.
                )
        lines += [
            "",
            "General:",
            "  --config-file=PATH",
            " " * 8 + "TOML or YAML file with any of these options as keys.",
        ]
        return "\n".join([*lines, "  --version", "  --help", ""])


def _print(text: str) -> None:
    """Write to standard output, which may be closed early: ``twistedkv --help | head``."""
    try:
        sys.stdout.write(text)
        sys.stdout.flush()
    except BrokenPipeError:
        # Python flushes once more at the end, and would complain again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _settle_pid_file(twistd: usage.Options) -> None:
    """Disable twistd's PID file unless ``--pidfile`` is given, and remove a stale one that has this process's own ID.

    Twistd refuses to start while the process in that file is alive. In a container every start gets the same process
    ID, so after ``kill -9`` the member would mistake itself for another running one.
    """
    path = twistd["pidfile"]
    # Compare by identity, because the same string on the command line is a different object.
    if path is twistd.defaults["pidfile"]:
        twistd["pidfile"] = ""
        return
    with suppress(OSError):  # twistd reports unreadable files itself
        if path and Path(path).read_text().strip() == str(os.getpid()):
            os.unlink(path)


def sections() -> Iterator[tuple[str, Iterator[Option]]]:
    """The options by section, in the order of :mod:`twistedkv.config.options`."""
    return groupby(OPTIONS.values(), lambda option: option.section)


def sentence(option: Option) -> str:
    """What an option does, its other name, and its default."""
    also = f" Also: --{option.alias}." if option.alias else ""
    default = option.default or option.default_note
    return f"{option.help}{also} [default: {default}]" if default else option.help + also
