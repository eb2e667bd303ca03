"""Renders a Jinja2 template, in its sandbox, from keys and services."""

from __future__ import annotations

import json
import shlex
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import yaml
from jinja2 import StrictUndefined, TemplateSyntaxError, Undefined
from jinja2.sandbox import SandboxedEnvironment
from twisted.internet.task import deferLater

from twistedkv.cli.failures import CommandError
from twistedkv.cli.services.following import text_of
from twistedkv.cli.services.web import described
from twistedkv.cli.terminal import printable
from twistedkv.client.kv.instances import Instance
from twistedkv.errors import KVError
from twistedkv.reactor import Reactor

Read = Callable[[bytes, bool], dict[bytes, bytes]]  # see Reading.read; blocks
Find = Callable[[str], Sequence[Instance]]  # the passing instances of a service, or of all if it is empty; blocks

_REQUIRED: Final = object()
_NAME: Final = "<template>"  # of its frames in a traceback


class Functions:
    """What a template can call. The sandbox hides attributes that begin with an underscore."""

    def __init__(self, read: Read, find: Find) -> None:
        self._read = read
        self._find = find
        self._all: dict[str, list[Instance]] | None = None

    def key(self, name: str, default: object = _REQUIRED) -> object:
        """The value of a key."""
        key = _name(name)
        if found := self._read(key, False):
            return text_of(key, found[key])
        if default is _REQUIRED:
            raise CommandError(f"there is no key {printable(key)}")
        return default

    def keys(self, prefix: str) -> dict[str, str]:
        """The values of all keys with a prefix, by their names without it."""
        start = str(prefix).encode()
        return {text_of(key, key[len(start) :]): text_of(key, value) for key, value in self._read(start, True).items()}

    def service(self, name: str, tag: str = "") -> list[Instance]:
        """The instances of a service, sorted by address."""
        found = self._find(_name(name).decode()) if self._all is None else self._all.get(name, [])
        return [each for each in found if not tag or tag in each.tags]

    def services(self) -> dict[str, list[Instance]]:
        """The instances of all services, by their names."""
        if self._all is None:
            self._all = {}
            for each in self._find(""):
                self._all.setdefault(each.service, []).append(each)
        return dict(self._all)


def render(template: Path, functions: Functions) -> bytes:
    """The text of the template, with the same line ends. Blocks.

    Raises:
        CommandError: the template has failed; the message has its line.
        KVError: a key cannot be read.
    """
    try:
        content = template.read_bytes()
        source = content.decode("utf-16" if content.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig")
    except (OSError, UnicodeDecodeError) as error:
        raise CommandError(f"cannot read {template}: {getattr(error, 'strerror', 'it is not text in UTF-8')}") from None
    environment = SandboxedEnvironment(
        undefined=StrictUndefined,
        finalize=_written,
        keep_trailing_newline=True,
        trim_blocks=True,
        lstrip_blocks=True,
        newline_sequence="\r\n" if "\r\n" in source else "\n",
    )
    environment.filters.update(
        json=_as_json, yaml=_as_yaml, shell=lambda each: shlex.quote(str(_written(each))), from_json=json.loads
    )
    names = {name: getattr(functions, name) for name in ("key", "keys", "service", "services")}
    try:
        return environment.from_string(source).render(names).encode()
    except KVError:
        raise
    except TemplateSyntaxError as error:
        raise CommandError(f"{template}:{error.lineno}: {error.message}") from None
    except Exception as error:  # whatever the template has caused
        lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename == _NAME]
        raise CommandError(f"{template}{f':{lines[-1]}' if lines else ''}: {error}") from None


def _name(name: object) -> bytes:
    if not (text := str(name)):  # an undefined variable raises its error here
        raise CommandError("the name of a key or service is empty")
    return text.encode()


def _written(value: object) -> object:
    """Refuse what Jinja2 would write as ``<… at 0x7f…>``, such as ``keys("a/").items`` for the key ``a/items``."""
    if isinstance(value, Iterator):
        raise TypeError("a sequence cannot be written as it is; add a filter such as join or json")
    if callable(value) and not isinstance(value, Undefined):
        raise TypeError('a function cannot be written; call it, or write ["items"] instead of .items for such a name')
    return value


def _plain(value: object) -> Any:
    if isinstance(value, Instance):
        return described(value)
    if isinstance(value, Iterable) and not isinstance(value, Undefined):  # such as the result of the filter map
        return list(value)
    raise TypeError(f"{value} cannot be written as JSON")  # an undefined variable raises its own error here


def _as_json(value: object) -> str:
    return json.dumps(value, default=_plain, allow_nan=False, ensure_ascii=False)


def _as_yaml(value: object) -> str:
    """One line, so that it fits at any indentation. All text is quoted, so that ``no`` and ``1.10`` stay text."""
    plain = json.loads(_as_json(value))
    if isinstance(plain, dict):
        return "{" + ", ".join(f"{_as_yaml(name)}: {_as_yaml(each)}" for name, each in plain.items()) + "}"
    if isinstance(plain, list):
        return "[" + ", ".join(map(_as_yaml, plain)) + "]"
    style = '"' if isinstance(plain, str) else None
    return yaml.safe_dump(plain, default_style=style, width=float("inf")).removesuffix("...\n").strip()


class Template:
    """The file of a template."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._rendered: object = None  # the stamp of the file when it was last read

    def render(self, functions: Functions) -> bytes:
        """See :func:`render`."""
        self._rendered = self._stamp()
        return render(self._path, functions)

    async def until_edited(self, reactor: Reactor) -> None:
        """Wait until the file has changed, and then stayed the same for a moment: an editor may still be writing it."""
        last = self._rendered
        while True:
            now = self._stamp()
            if now != self._rendered and now == last:
                return
            last = now
            await deferLater(reactor, 1.0)

    def _stamp(self) -> object:
        with suppress(OSError):
            found = self._path.stat()
            return found.st_mtime_ns, found.st_size, found.st_ino
        return None
