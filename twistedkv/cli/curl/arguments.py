"""Finds the paths in a command line for curl, and leaves all other words as they are.

Only curl knows whether ``/tmp/x`` after an option is that option's value or a path. So the options are taken from the
help of the installed curl, and a later curl with new options needs no change here.

Source: curl(1), "OPTIONS".
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import quote

from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.options import GLOBAL_OPTIONS

KEYS_PATH: Final = "/kv/"

_HELP_LINE: Final = re.compile(r"^ +(?:-(?P<letter>\S), )?(?P<name>--[\w.-]+)(?P<value> [<\[])?", re.MULTILINE)
# The help of curl 7.68 does not show that these take a value.
_WITH_UNLISTED_VALUE: Final = ("--parallel-max", "--quote", "--request-target", "--stderr", "--tlspassword")
_LOGINS: Final = ("--user", "--oauth2-bearer", "--netrc", "--netrc-file", "--netrc-optional")
_METHODS: Final = ("GET", "HEAD", "PUT", "POST", "DELETE")
_EXPANDING: Final = "--expand-"  # Since curl 8.3, --expand-data is like --data, but its value can contain variables.
# These characters are not escaped. "#" is escaped, because curl would drop the rest of the key.
_KEPT_IN_PATH: Final = "!\"$%&'()*+,/:;<=>?@[\\]^`{|}"
_URL: Final = re.compile(r"[a-zA-Z]+://|[^/]*:[0-9]+(?:/|$)")
_OPTIONS_OF_TKV: Final = frozenset(name for option in GLOBAL_OPTIONS for name in option.opts)


class CurlOption(NamedTuple):
    """An option of curl."""

    name: str  # The long name, with its dashes.
    takes_value: bool


class CurlOptions:
    """The options of one version of curl.

    Args:
        help_text: the output of ``curl --help all``.
    """

    def __init__(self, help_text: str) -> None:
        self._known: dict[str, CurlOption] = {}
        for line in _HELP_LINE.finditer(help_text):
            option = CurlOption(line["name"], takes_value=bool(line["value"]) or line["name"] in _WITH_UNLISTED_VALUE)
            self._known[option.name] = option
            if line["letter"]:
                self._known[f"-{line['letter']}"] = option

    def find(self, written: str) -> CurlOption:
        """The option with this name or abbreviation. An unknown one takes no value, and is left for curl to refuse."""
        name = written.replace(_EXPANDING, "--", 1)
        if name in self._known:
            return self._known[name]
        if name in _OPTIONS_OF_TKV:
            hint = f"put it before the command: tkv {name} … curl …"
            raise CommandError(f"{name} is an option of tkv, not of curl", ExitStatus.BAD_ARGUMENTS, hint)
        longer = [option for known, option in self._known.items() if known.startswith(name)]
        return longer[0] if len(longer) == 1 else CurlOption(name, takes_value=False)


class CurlArgument(NamedTuple):
    """One argument of curl's command line."""

    text: str
    is_path: bool = False  # The server's URL has to be put before a path.


@dataclass(slots=True)
class CurlOperation:
    """The arguments up to ``--next``, after which curl resets its options.

    Attributes:
        names: the long names of its options.
        has_login: whether its options already supply credentials.
    """

    words: list[CurlArgument] = field(default_factory=list)
    names: set[str] = field(default_factory=set)
    has_login: bool = False

    @property
    def paths(self) -> list[str]:
        """The paths that this operation requests."""
        return [word.text for word in self.words if word.is_path]

    def note(self, option: CurlOption, value: str) -> None:
        """Record that this operation has an option."""
        self.names.add(option.name)
        self.has_login |= option.name in _LOGINS
        self.has_login |= option.name == "--header" and value.lower().startswith("authorization:")


def parse_operations(arguments: Sequence[str], options: CurlOptions) -> list[CurlOperation]:
    """Divide a command line at each ``--next``, which is left out, and mark its paths.

    Raises:
        CommandError: a word is neither an option, nor its value, nor a path.
    """
    operations = [CurlOperation()]
    remaining = iter(arguments)
    for word in remaining:
        operation = operations[-1]
        if word == "--":
            operation.words += map(_path, remaining)
        elif not word.startswith("-"):
            operation.words.append(_path(word))
        elif word.startswith("--"):
            _add_long_option(operation, word, remaining, options)
        else:
            _add_short_options(operation, word, remaining, options)
        if "--next" in operation.names:
            operations.append(CurlOperation())
    return operations


def _add_long_option(operation: CurlOperation, word: str, remaining: Iterator[str], options: CurlOptions) -> None:
    written, equals, value = word.partition("=")  # curl accepts --name=value since 8.16.
    option = options.find(written)
    words = [CurlArgument(word)]
    if option.takes_value and not equals:
        value = _value_of(written, remaining)
        words.append(CurlArgument(value))
    if option.name == "--url":
        words = [CurlArgument(written), _path(value)]
    if option.name != "--next":
        operation.words += words
    operation.note(option, value)


def _add_short_options(operation: CurlOperation, word: str, remaining: Iterator[str], options: CurlOptions) -> None:
    """Add a word such as ``-s``, ``-sXPUT`` or ``-so``. The first option that takes a value ends it."""
    words = [] if word == "-:" else [CurlArgument(word)]
    for end, letter in enumerate(word[1:], start=2):
        option, value = options.find(f"-{letter}"), word[end:]
        if option.name == "--next" and words:
            raise CommandError(f"write -: as a word of its own, not in {word}", ExitStatus.BAD_ARGUMENTS)
        if option.takes_value and not value:
            value = _value_of(f"-{letter}", remaining)
            words.append(CurlArgument(value))
        operation.note(option, value)
        if option.takes_value:
            break
    operation.words += words


def _value_of(written: str, remaining: Iterator[str]) -> str:
    value = next(remaining, None)
    if value is None:  # curl would take one of the options that we add as the value.
        raise CommandError(f"{written} requires a value", ExitStatus.BAD_ARGUMENTS)
    return value


def _path(word: str) -> CurlArgument:
    """A path, with those characters escaped that cannot be in a URL."""
    if word.startswith("/"):
        return CurlArgument(quote(key_bytes(_without_dot_segments(word)), safe=_KEPT_IN_PATH), is_path=True)
    # curl would take the word for another server's name, and send the credentials there.
    if _URL.match(word):
        hint = "name the server before the command: tkv --endpoints=URL curl /PATH"
        raise CommandError("tkv curl takes paths, not URLs", ExitStatus.BAD_ARGUMENTS, hint)
    hint = f"a path begins with a slash, as in /kv/{word.removeprefix('kv/') or 'KEY'}"
    hint += f"; a method needs -X {word}" if word in _METHODS else "; a value needs -d before it"
    raise CommandError(f"{word!r} is not a path", ExitStatus.BAD_ARGUMENTS, hint)


def _without_dot_segments(word: str) -> str:
    """Escape a key that has ``.`` or ``..`` segments, so that curl cannot normalize it.

    With -G or -T, curl normalizes the path despite --path-as-is.
    """
    path, mark, query = word.partition("?")
    name = path.removeprefix(KEYS_PATH)
    if name == path or {".", ".."}.isdisjoint(name.split("/")):
        return word
    end = "/" if name.endswith("/") else ""
    escaped = name.removesuffix(end).replace("/", "%2F").replace(".", "%2E")
    return f"{KEYS_PATH}{escaped}{end}{mark}{query}"
