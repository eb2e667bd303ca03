"""Runs a program with keys as its environment variables, and follows their changes."""

import json
import os
import re
import signal
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.errors import CommandError
from twistedkv.agent.messages import say
from twistedkv.agent.reads import TrackedReads, text_of
from twistedkv.agent.retries import RetryReporter
from twistedkv.agent.supervisor import SignalForwarder
from twistedkv.agent.supervisor.restarts import RestartLock, RestartTiming, Supervisor
from twistedkv.client.kv.rangereader import RangeReader, quorum_error
from twistedkv.client.settings.tree import SettingNode
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.scheduling.deferreds import first_of
from twistedkv.text.printable import printable

# Whoever may write a key must not be able to run code by it, or to redirect the program's traffic.
_PROTECTED: Final = re.compile(
    r"(LD|DYLD|BASH|GLIBC|MALLOC|XDG|GIT|GEM|BUNDLE|NPM_CONFIG|DOTNET|CORECLR|OPENSSL|SSL_CERT|ETCDCTL|TWISTEDKVCTL)_.*"
    r"|(PYTHON|PERL|RUBY|LUA_|PHP_INI|ERL_).*|_?(JAVA|JDK_JAVA)_(TOOL_)?(OPTIONS|OPTS|HOME)|NODE_(OPTIONS|PATH|EXTRA_CA_CERTS)"
    r"|(CLASS|CD|GCONV_|LOC|NLS)?PATH|HOME|SHELL|SHELLOPTS|BASHOPTS|ENV|IFS|PS4|PROMPT_COMMAND|ZDOTDIR|TMPDIR|PHPRC"
    r"|EDITOR|VISUAL|PAGER|BROWSER|HOSTALIASES|RES_OPTIONS|LOCALDOMAIN|SSLKEYLOGFILE|\w+_CA_BUNDLE"
    r"|(HTTPS?|ALL|NO)_PROXY|\w+_ASKPASS|LESS(OPEN|CLOSE)|KUBECONFIG"
)
# Versions such as 1.10 and hashes such as 12e345 are valid numbers, but the number does not preserve their text.
_NUMBER_OR_NAME: Final = re.compile(r"\d+\.\d+0|\d+[eE]\d{3,}|\d{4,}[eE]\d+")
_MAX_VARIABLE_BYTES: Final = 131_071  # The longest NAME=VALUE that a program can get; see MAX_ARG_STRLEN in execve(2).


def variables_of(
    pairs: Mapping[bytes, bytes],
    prefix: bytes,
    allowed: Sequence[str],
    separator: str = "_",
    name_prefix: str = "",
    revisions: Mapping[bytes, int] | None = None,
    earlier: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """The variables for the keys below a prefix: ``db/pool-size`` becomes ``DB_POOL_SIZE``.

    Args:
        separator: replaces each slash. With any other than ``_``, a list becomes one variable with a JSON array.
        name_prefix: the beginning of each name.
        revisions: the revision of each key's last change.
        earlier: the variables that these will override.

    Raises:
        CommandError: a key cannot be a variable.
    """
    variables: dict[str, str] = {}
    sources: dict[str, str] = {}
    # Consul stores a folder as an empty key with a final slash.
    pairs = {key: value for key, value in pairs.items() if value or not key.endswith(b"/")}
    for key, value in pairs.items() if separator == "_" else _with_json_lists(pairs, prefix, revisions):
        path = re.sub(rb"[. -]", b"_", key.removeprefix(prefix).lstrip(b"/")).upper().decode("latin-1")
        name = name_prefix + path.replace("/", separator)
        shown = printable(key)
        if not re.fullmatch(r"[A-Z_][A-Z0-9_]*", name):
            raise CommandError(
                f"the key {shown} cannot be a variable, which has letters, digits and _, and begins with no digit"
            )
        if _PROTECTED.fullmatch(name) and name not in allowed:
            raise CommandError(
                f"the key {shown} would set {name}, which controls the program; allow it with --allow={name}"
            )
        if name in sources:
            raise CommandError(f"the keys {sources[name]} and {shown} would both set {name}")
        if len(name) + 1 + len(value) > _MAX_VARIABLE_BYTES:
            raise CommandError(f"the value of {shown} is too long for a variable, which can have 128 KiB")
        variables[name], sources[name] = text_of(key, value), shown
    if earlier and separator != "_":
        _check_overrides(sources, earlier, separator)
    return variables


def _check_overrides(sources: Mapping[str, str], earlier: Mapping[str, str], separator: str) -> None:
    """Refuse a variable together with one of its parts, such as ``DB`` and ``DB__HOST``. Libraries may drop either."""

    def parents(name: str) -> list[str]:
        return [name[: found.start()] for found in re.finditer(separator, name)]

    folders = {parent: name for name in earlier for parent in parents(name)}
    for name, shown in sources.items():
        if other := folders.get(name) or next(filter(earlier.__contains__, parents(name)), None):
            raise CommandError(f"{shown} cannot override {other} of an earlier prefix; store both in the same form")


def _with_json_lists(
    pairs: Mapping[bytes, bytes], prefix: bytes, revisions: Mapping[bytes, int] | None
) -> Iterator[tuple[bytes, bytes]]:
    """Replace the keys of each list by a JSON array, because libraries read ``HOSTS__0`` as a member of a mapping."""
    for key, value in pairs.items():
        text_of(key, value)  # This refuses binary values, also in lists.
        if not all(key.removeprefix(prefix).lstrip(b"/").split(b"/")):
            raise CommandError(f"the key {printable(key)} has an empty name; store its mapping as one JSON value")

    def flatten(node: SettingNode, key: bytes) -> Iterator[tuple[bytes, bytes]]:
        if not node.children:
            yield key, node.stored or b""
        elif _is_list(node):
            if path := next((path for path in node.paths if "-" in path), None):
                say(f"{node.key}/{path} is in a list, where names are not converted; a field needs _ instead of -")
            yield key, json.dumps(_json_content(node), ensure_ascii=False).encode()
        else:
            for name, child in node.children.items():
                yield from flatten(child, key + b"/" + name.encode())

    try:
        for name, child in SettingNode.of(prefix, pairs, revisions).children.items():
            yield from flatten(child, prefix + name.encode())
    except RecursionError:
        raise CommandError(f"the keys below {printable(prefix)} are nested too deeply") from None


def _is_list(folder: SettingNode) -> bool:
    """Whether a folder is a list. Raises CommandError if that is uncertain."""
    shown = printable(folder.key.encode())
    is_newer = any(key.revision < folder.revision for key in folder.paths.values())
    if folder.has_value and (is_newer or not folder.has_empty_value):
        raise CommandError(f"the value of {shown} conflicts with the keys below it; delete either it or those keys")
    if folder.is_list_with_gaps:
        raise CommandError(f"{shown} may be a mapping or a list with gaps; store it as one JSON value")
    return folder.json_type() is list


def _json_content(node: SettingNode) -> object:
    """The content of a list, or of one of its parts."""
    if not node.children:
        if node.json_type() is not str:
            if not _NUMBER_OR_NAME.fullmatch(node.text()):
                return node.untyped()
            say(f"{node.key} may be a number, but is passed as a string; to choose, store its list as one JSON value")
        return _text(node)
    if not _is_list(node):
        return {name: _json_content(child) for name, child in node.children.items()}
    items = [_json_content(item) for item in node.items().values()]
    if not any(isinstance(item, str) for item in items):
        return items
    # A number among strings is a string too, as in the versions 3.9 and 3.10, or the arguments --port and 80.
    pairs = zip(items, node.items().values(), strict=True)
    return [_text(child) if isinstance(item, int | float) else item for item, child in pairs]


def _text(node: SettingNode) -> str:
    return text_of(node.key.encode(), node.stored or b"")


def _folder_of(text: str) -> bytes:
    """Append a slash if necessary, because the prefix settings/shop must not match settings/shopping."""
    prefix = text.encode(errors="surrogateescape")
    return prefix + b"/" if prefix[-1:].isalnum() else prefix


@dataclass
class ProgramEnvironment:
    """A program's environment variables, from the keys below some prefixes. Later prefixes override earlier ones."""

    channel: Channel
    prefixes: Sequence[str]
    allowed: Sequence[str]
    separator: str = "_"
    name_prefix: str = ""
    allow_stale: bool = False  # This applies only to the first read. A later one could go back in time.

    async def read(self, *, serializable: bool = False) -> dict[str, str]:
        """Read all variables at one revision. Raises CommandError if a program cannot have them."""
        self._reads = TrackedReads(self.channel, serializable=serializable)
        variables: dict[str, str] = {}
        for folder in map(_folder_of, self.prefixes):
            pairs = await self._reads.read(folder, True)
            revisions = None
            if self.separator != "_":
                reader = RangeReader(
                    self.channel, folder, self._reads.revision, keys_only=True, serializable=serializable
                )
                revisions = {pair.key: pair.mod_revision async for page in reader.pages() for pair in page}
            variables |= variables_of(
                pairs, folder, self.allowed, self.separator, self.name_prefix, revisions, variables
            )
        size = sum(len(os.fsencode(name + value)) + 10 for name, value in {**os.environ, **variables}.items())
        # The size includes "=", NUL and a pointer for each variable. The limit leaves room for the arguments.
        if size > os.sysconf("SC_ARG_MAX") - _MAX_VARIABLE_BYTES:
            raise CommandError(f"the variables have {size >> 10} KiB together, which is too much for a program")
        return variables

    async def first(self) -> dict[str, str]:
        """Like :meth:`read`, with a warning if there are no variables, or if they may be stale."""
        outage = await quorum_error(self.channel, _folder_of(self.prefixes[0])) if self.allow_stale else None
        variables = await self.read(serializable=outage is not None)
        if outage is not None:
            say(f"using the keys of revision {self._reads.revision}, which may be stale: {outage.text}")
        if not variables:
            say(f"there are no keys below {' or '.join(self.prefixes)}")
        return variables

    async def other_than(self, used: dict[str, str], settle_s: float) -> dict[str, str]:
        """Wait until the variables are different and valid."""
        retries, pauses = RetryReporter(self.channel.random), list[Deferred[None]]()
        while True:
            await first_of(Deferred.fromCoroutine(self._reads.until_changed(settle_s)), *pauses)
            try:
                if (variables := await self.read()) != used:
                    return variables
                retries.succeeded()
                pauses = []
            except (CommandError, KVError) as error:
                pauses = [deferLater(self.channel.reactor, retries.failed(error, "the program keeps running"))]


async def supervise(
    environment: ProgramEnvironment,
    arguments: Sequence[str],
    on_change: RestartLock | signal.Signals,
    settle_s: float,
    timing: RestartTiming,
    signals_group: bool,
) -> int:
    """Run the program until it ends by itself or by a signal from outside, and return its status."""
    reactor, variables = environment.channel.reactor, await environment.first()
    with SignalForwarder(reactor, timing.stop_timeout_s) as signals:
        supervisor = Supervisor(
            reactor=reactor,
            arguments=arguments,
            other_than=partial(environment.other_than, settle_s=settle_s),
            on_change=on_change,
            timing=timing,
            signals=signals,
            signals_group=signals_group,
        )
        return await supervisor.run(variables)


def exec_program(path: str, arguments: Sequence[str], variables: Mapping[str, str]) -> NoReturn:
    """Replace this process by a program, with these variables added to its environment."""
    # Python ignores these signals, and the program would inherit that.
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    added = {name.encode(): value.encode() for name, value in variables.items()}
    os.execve(path, list(arguments), {**os.environb, **added})
