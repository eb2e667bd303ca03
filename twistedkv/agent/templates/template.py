"""Runs a template in Jinja2's sandbox, and notices when its files are edited."""

import os
import re
import traceback
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, Final

from jinja2 import BaseLoader, Environment, StrictUndefined, TemplateNotFound, TemplateSyntaxError, UndefinedError
from jinja2.nodes import Concat, Filter, TemplateData
from jinja2.sandbox import SandboxedEnvironment, SandboxedFormatter
from twisted.internet.task import deferLater

from twistedkv.agent.errors import CommandError
from twistedkv.agent.templates.filters import FILTERS, encoded, modulo, written
from twistedkv.agent.templates.functions import TemplateFunctions
from twistedkv.agent.templates.lines import END_LINE, end_line, with_whole_lines
from twistedkv.client.discovery.instances import Instance
from twistedkv.errors import KVError
from twistedkv.files.decoding import DecodingError, decode_text
from twistedkv.scheduling.reactor import Reactor
from twistedkv.text.printable import printable

_EDIT_CHECK_S: Final = 1.0  # How often the files are checked for changes.
# This is how Jinja2 names the type in its errors.
_INSTANCE: Final = f"'{Instance.__module__}.{Instance.__name__} object'"
_MIN_SECRET_LENGTH: Final = 4  # A shorter value would be found in any message.
_FUNCTIONS: Final = ("key", "keys", "service", "services", "env")

# The repr of a string or of bytes, which Python may have cut off. The apostrophe of "can't" begins none.
_QUOTED: Final = re.compile(r"""(?<!\w)b?(['"])(?P<text>(?:\\.|(?!\1).)*)(?:\1|\Z)""", re.DOTALL)
_TYPE_NAME: Final = re.compile(r"(str|bytes|int|float|bool|list|tuple|dict|None|NoneType|[\w.]*Instance)( object)?")


class Template:
    """A template's file, with the files that it includes, imports or extends."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._files = _Files(path)  # The files of the last render.

    def render(self, functions: TemplateFunctions) -> bytes:
        """Read the files, and return the text, with the line ends of the template. Blocks.

        Raises:
            CommandError: the template has failed; the message has the file and the line, and quotes no value.
            KVError: a key cannot be read.
        """
        self._files = files = _Files(self.path)
        try:
            source = files.read(self.path)
        except TemplateNotFound as error:
            raise CommandError(str(error)) from None
        environment = _Environment(
            loader=files,
            undefined=StrictUndefined,
            finalize=written,
            keep_trailing_newline=True,
            trim_blocks=True,
            lstrip_blocks=True,
            newline_sequence="\r\n" if 2 * source.count("\r\n") > source.count("\n") else "\n",
        )
        environment.binop_table["%"] = modulo
        environment.filters.update(FILTERS)
        environment.filters[END_LINE] = partial(end_line, line_end=environment.newline_sequence)
        environment.globals.update({name: getattr(functions, name) for name in _FUNCTIONS})
        try:
            return encoded(environment.get_template(self.path.name).render())
        except KVError:
            raise
        except TemplateSyntaxError as error:
            # For a comment or a raw block without an end, Jinja2 gives the file as the name.
            raise CommandError(f"{error.filename or error.name}:{error.lineno}: {error.message}") from None
        except Exception as error:  # A template can cause any exception.
            reason = _reason(error, "\n".join(files.sources.values()), functions.values)
            raise CommandError(f"{files.location_of(error)}: {reason}") from None

    async def until_edited(self, reactor: Reactor) -> None:
        """Wait until a file that the last render used or missed has changed since then.

        The files must then stay the same for a moment, because an editor may still be writing them.
        """
        last = used = dict(self._files.stamps)
        while True:
            now = {path: _stamp(path) for path in used}
            if now != used and now == last:
                return
            last = now
            await deferLater(reactor, _EDIT_CHECK_S)


def _stamp(path: Path) -> tuple[int, ...] | None:
    """A file's metadata, which differs after the file was written, replaced, or made readable."""
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ctime_ns, found.st_size, found.st_ino


class _Formatter(SandboxedFormatter):
    def convert_field(self, value: object, conversion: str | None) -> object:
        return super().convert_field(written(value), conversion)


class _Environment(SandboxedEnvironment):
    intercepted_binops = frozenset("%")

    def compile(self, source: str, name: str, filename: str) -> Any:  # type: ignore[override]
        """Compile a file. If it has several kinds of line ends, each line keeps its own."""
        tree = self.parse(with_whole_lines(source, filename), name, filename)
        for joined in list(tree.find_all(Concat)):  # The operator ~ would call str.
            joined.nodes = [Filter(each, "string", [], [], None, None, lineno=each.lineno) for each in joined.nodes]
        ends = re.findall(r"\r\n?|\n", source)
        for text in tree.find_all(TemplateData) if len(set(ends)) > 1 else ():
            *lines, rest = text.data.split(self.newline_sequence)
            text.data = "".join(line + ends[index] for index, line in enumerate(lines, text.lineno - 1)) + rest
        tree.set_environment(self)
        return super().compile(tree, name, filename)

    def wrap_str_format(self, value: Any) -> Callable[..., str] | None:
        if (wrapped := super().wrap_str_format(value)) is None or hasattr(value.__self__, "__html__"):
            return wrapped  # Text that is marked as safe escapes its arguments.
        fill = partial(_Formatter(self).vformat, value.__self__)
        return partial(fill, ()) if value.__name__ == "format_map" else lambda *values, **named: fill(values, named)

    def join_path(self, template: str, parent: str) -> str:
        """Resolve a template's name relative to the file that refers to it."""
        return os.path.normpath(os.path.join(os.path.dirname(parent), str(template)))


class _Files(BaseLoader):
    """The files of one render. Each is read once, and names are relative to the directory of the first one."""

    def __init__(self, first: Path) -> None:
        self._directory = first.parent
        self.sources: dict[str, str] = {}  # The text of each file, by path.
        self.stamps: dict[Path, tuple[int, ...] | None] = {}

    def get_source(self, environment: Environment, template: str) -> tuple[str, str, None]:
        # A name may come from a key, whose writer must not get to read every file of this machine.
        if os.path.isabs(template) or os.pardir in Path(template).parts:
            raise ValueError(f"{template!r} is outside of the template's directory; put a symbolic link to it there")
        path = self._directory / template
        return self.read(path), str(path), None

    def read(self, path: Path) -> str:
        """Read a file. Raises TemplateNotFound, which a template can ignore, or CommandError."""
        if str(path) not in self.sources:
            self.stamps.setdefault(path, _stamp(path))  # Take the stamp before reading, so that no edit is missed.
            try:
                self.sources[str(path)] = decode_text(path.read_bytes())
            except FileNotFoundError as error:
                raise TemplateNotFound(str(path), f"cannot read {path}: {error.strerror}") from None
            except OSError as error:
                raise CommandError(f"cannot read {path}: {error.strerror}") from None
            except DecodingError as error:
                raise CommandError(f"{path}:{error.line}: {error.problem}") from None
        return self.sources[str(path)]

    def location_of(self, error: Exception) -> str:
        """The file and the line at which a template has raised an error."""
        location = next(iter(self.sources))
        for frame, line in traceback.walk_tb(error.__traceback__):
            if frame.f_code.co_filename in self.sources:
                location = f"{frame.f_code.co_filename}:{line}"
        return location


def _reason(error: Exception, own_words: str, values: Iterable[str]) -> str:
    """The message of an error, without the values of keys.

    Python's errors also keep only those quotes that are the template's own words or name a type. Any other quote may
    be a part of a password, however the template has computed it.
    """
    if isinstance(error, RecursionError):
        return "a file includes itself, a macro calls itself without end, or a value is nested too deeply"
    message = str(error)
    for value in sorted(values, key=len, reverse=True):
        if len(value) >= _MIN_SECRET_LENGTH and value not in own_words:
            message = message.replace(value, "***").replace(printable(value.encode()), "***")
    if isinstance(error, UndefinedError) and _INSTANCE in message:
        message = message.replace(_INSTANCE, "an instance") + "; it has address, host, port, tags, meta and weight"
    if isinstance(error, CommandError | TemplateNotFound):
        return message

    def shown(quote: re.Match[str]) -> str:
        return quote[0] if quote["text"] in own_words or _TYPE_NAME.fullmatch(quote["text"]) else "'***'"

    return _QUOTED.sub(shown, message)
