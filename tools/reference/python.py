"""The reference of ``twistedkv.client``, ``twistedkv.testing`` and ``twistedkv.embed``, from their docstrings.

Signatures come from the syntax tree, because ``inspect`` loses overloads and ``async``, and prints types differently in
each version of Python.
"""

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from functools import cache
from typing import Any, Final

from twistedkv import client, embed, testing
from twistedkv.app.service import MemberService
from twistedkv.client.discovery.statuses import Maintenance
from twistedkv.errors import KVError

_INTRODUCTION: Final = """\
# Python reference

[The Python client](../client.md), [Testing](../testing.md) and [Embedding](../embedding.md) introduce this API with
examples. Import the names on this page from `twistedkv.client`, unless a heading says otherwise.

The names on this page are the [stable](../stability.md) public API. So are `twistedkv.__version__`, the exceptions
in `twistedkv.errors`, the constants and messages that `Client.call` accepts, the pytest fixtures, and the
[storage plugin interface](../plugins.md). Everything else is internal, and may change in any release.

Classes that you instantiate yourself are shown with their arguments; the others are returned by methods. An argument
whose name ends in `_s` is a number of seconds or a `timedelta`. A `FileName` is a string or a path. Await any method
that is `async` or returns an `AwaitableDeferred`.
"""
_TOPICS: Final = {
    "The client": "Client",
    "Reading keys": "KeyValue Pairs RangeReader",
    "Transactions": "Key Field Outcome Compare RequestOp",
    "Watches and mirrors": "Changes Change Mirror DecodedMirror SettingsMirror load_settings",
    "Leases, locks and elections": "Lease GrantedLease Lock Leading Election",
    "Services": "Registration Instance Check Catalog Status State CheckResult Maintenance instances_in",
    "Without an event loop": "BlockingClient BlockingChanges BlockingMirror BlockingDecodedMirror "
    "BlockingSettingsMirror BlockingLease BlockingLock BlockingLeading BlockingElection "
    "BlockingRegistration BlockingCatalog",
    "Errors": "KVError Code ConnectError SetupError CompactedError ContentionError LockLostError NotElectedError "
    "NobodyElectedError PermissionDeniedError QuotaExceededError RateLimitedError TooEarlyError NoTimesError "
    "InvalidSettingsError",
    "Twisted and asyncio": "AwaitableDeferred Iteration http_agent",
    "A member for tests": "server ServerProcess Server ServerError",
    "A member in your application": "member MemberService use_monotonic_time",
}
# The heading and the object of each name that is not in twistedkv.client.
_ELSEWHERE: Final[dict[str, tuple[str, Any]]] = {
    "Maintenance": ("Maintenance (not exported)", Maintenance),
    "server": ("twistedkv.testing.server", testing.server),
    "ServerProcess": ("twistedkv.testing.ServerProcess", testing.ServerProcess),
    "Server": ("twistedkv.testing.Server (base class)", testing.Server),  # anchors ignore the case
    "ServerError": ("twistedkv.testing.ServerError", testing.ServerError),
    "member": ("twistedkv.embed.member", embed.member),
    "MemberService": ("MemberService (not exported)", MemberService),
    "use_monotonic_time": ("twistedkv.embed.use_monotonic_time", embed.use_monotonic_time),
}
_CREATED_BY_USERS: Final = frozenset({"Client", "Key", "Instance", "Check"})
# The members that have no underscore only because other modules of twistedkv use them.
INTERNAL: Final = {
    "AwaitableDeferred": "call is_early take_back loops forwarded_to cr_running cr_state cr_suspended send throw close",
    "Catalog": "begin connections has_begun highest_revision last_error read_revision spared status subscribe",
    "Client": "over",
    "ConnectError": "joined of",
    "Election": "key header",
    "Instance": "fields encoded parse from_fields identity",
    "Leading": "begin has_begun last_error",
    "Lock": "key header",
    "Maintenance": "encoded identity owner_prefix",
    "MemberService": "add start_children stop_children",
    "Mirror": "begin has_begun last_error inherit",
    "RangeReader": "between skip_past pages pairs is_done",
    "Registration": "begin has_begun last_error check_permission",
}
# The members of blocking classes that behave differently although they have the same arguments.
_DIFFERENT: Final = frozenset({"BlockingLeading.run", "BlockingLeading.is_leader"})
# Protobuf generates these classes without docstrings.
_MESSAGES: Final = '''
class KeyValue:
    """A key with its value, as it was when it was read.

    Attributes:
        key: the whole key, including any prefix.
        value: the value; empty if it was read with ``keys_only``.
        version: the number of puts since the key was created, so 1 for a new key. Deleting the key resets it.
        create_revision: the revision at which the key was created.
        mod_revision: the revision of the last put. Compare it in a transaction to write only if the key is unchanged.
        lease: the ID of the lease that the key is attached to; 0 if there is none.
    """
    key: bytes
    value: bytes
    version: int
    create_revision: int
    mod_revision: int
    lease: int

class Compare:
    """A condition for :meth:`Client.txn`. You get one by comparing a :class:`Field`, or from :attr:`Lock.held`."""

class RequestOp:
    """An operation for :meth:`Client.txn`. You get one from :meth:`Key.get`, :meth:`Key.put` or :meth:`Key.delete`."""
'''
_SECTION: Final = re.compile(r"^(Args|Attributes|Raises):\n((?: {4}.*\n?)+)", re.MULTILINE)
_MARKUP: Final = re.compile(r"``(.+?)``|:\w+:`~?(.+?)`|([*<\[])")
_SIGNATURE_WIDTH: Final = 80

_Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True, slots=True)
class _Docstring:
    """The paragraphs of a docstring, and the entries of its sections, such as ``sections["Args"]["key"]``."""

    paragraphs: list[str]
    sections: dict[str, dict[str, str]]

    @classmethod
    def of(cls, node: ast.ClassDef | _Function) -> _Docstring:
        text = ast.get_docstring(node)
        if not text:
            raise ValueError(f"{node.name} in line {node.lineno} is public, so it needs a docstring")
        sections = {
            title: dict(each.split(": ", 1) for each in re.split(r"\n(?=\S)", textwrap.dedent(body).strip()))
            for title, body in _SECTION.findall(text)
        }
        return cls([each for each in _SECTION.sub("", text).split("\n\n") if each.strip()], sections)


def page() -> str:
    """A list of the topics, and then each class and function below its topic."""
    lines = [_INTRODUCTION]
    for topic, names in _TOPICS.items():
        lines.append(_wrap(f"**{topic}:** {', '.join(_link(name) for name in names.split())}", "- "))
    for topic, names in _TOPICS.items():
        lines += ["", f"## {topic}"]
        for name in names.split():
            heading, value = _entries()[name]
            blocks = _class(value) if inspect.isclass(value) else _function([_node(value)], "", value.__module__)
            lines += ["", "\n\n".join([f"### {heading}", *blocks])]
    return "\n".join(lines)


# --- reading the source ----------------------------------------------------------------------------------------------


@cache
def _entries() -> dict[str, tuple[str, Any]]:
    """The heading and the object of each name on the page."""
    names = " ".join(_TOPICS.values()).split()
    return {name: _ELSEWHERE.get(name) or (name, getattr(client, name)) for name in names}


@cache
def _node(value: Any) -> Any:
    """The definition of a class, or of a function in a module."""
    source = _MESSAGES if value.__module__.endswith("_pb2") else inspect.getsource(sys.modules[value.__module__])
    return next(each for each in ast.parse(source).body if getattr(each, "name", "") == value.__name__)


def _lineage(kind: type) -> list[type]:
    """A class, and those of our base classes that have no section of their own."""
    bases = [each for each in kind.__bases__ if each.__module__.startswith("twistedkv.")]
    return [kind, *(each for base in bases if base.__name__ not in _entries() for each in _lineage(base))]


def _is_public(kind: type, name: str) -> bool:
    return not name.startswith("_") and name not in INTERNAL.get(kind.__name__, "").split()


def _members(kind: type) -> dict[str, list[_Function]]:
    """The definitions of each public method and property: its overloads, and then its implementation."""
    found: dict[str, list[_Function]] = {}
    for each in _lineage(kind):
        functions = [node for node in _node(each).body if isinstance(node, _Function) and _is_public(kind, node.name)]
        for function in functions:
            found.setdefault(function.name, [other for other in functions if other.name == function.name])
    return found


def _is_property(function: _Function) -> bool:
    return "property" in map(ast.unparse, function.decorator_list)


def _attributes(kind: type) -> dict[str, str]:
    """The description of each attribute that a docstring lists, and of each property."""
    found: dict[str, str] = {}
    for each in reversed(_lineage(kind)):
        found |= _Docstring.of(_node(each)).sections.get("Attributes", {})
    for name, (function, *_) in _members(kind).items():
        if _is_property(function):
            docstring = _Docstring.of(function)
            errors = [f"Raises :exc:`{error}` if {why}" for error, why in docstring.sections.get("Raises", {}).items()]
            found[name] = " ".join([*docstring.paragraphs, *errors])
    return {name: text for name, text in found.items() if _is_public(kind, name)}


def _type_of(kind: type, attribute: str) -> str:
    """The type of an attribute, if an annotation, its first value or an argument of the same name shows it."""
    nodes = [node for each in _lineage(kind) for node in ast.walk(_node(each))]
    for node in nodes:
        match node:
            case ast.FunctionDef(name=name, returns=ast.expr() as written) if name == attribute:
                return ast.unparse(written)
            case ast.AnnAssign(target=ast.Name(id=name) | ast.Attribute(attr=name)) if name == attribute:
                return re.sub(r"^ClassVar\[(.*)]$", r"\1", ast.unparse(node.annotation))
            case ast.Assign(targets=[*_, ast.Attribute(attr=name)], value=first) if name == attribute:
                if isinstance(first, ast.Constant) and first.value is not None:
                    return type(first.value).__name__
                if isinstance(first, ast.Call) and ast.unparse(first.func) in _entries():
                    return ast.unparse(first.func)
    arguments = (each.annotation for each in nodes if isinstance(each, ast.arg) and each.arg == attribute)
    return next((ast.unparse(each).replace("'", '"') for each in arguments if each), "")


def _parameters(function: _Function, module: str) -> list[str]:
    """The parameters as they are written, without ``self``, and with values in place of named constants."""

    def written(argument: ast.arg, default: ast.expr | None = None, stars: str = "") -> str:
        text = stars + ast.unparse(argument)
        if default is None:
            return text
        shown = ast.unparse(default)
        constant = getattr(sys.modules[module], shown, None)
        return f"{text} = {repr(constant) if isinstance(constant, int | float | str) else shown}".replace("'", '"')

    arguments = function.args
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [*[None] * (len(positional) - len(arguments.defaults)), *arguments.defaults]
    found = [each for each in map(written, positional, defaults) if each != "self"]
    if arguments.vararg or arguments.kwonlyargs:
        found.append(written(arguments.vararg, stars="*") if arguments.vararg else "*")
    found += map(written, arguments.kwonlyargs, arguments.kw_defaults)
    return [*found, written(arguments.kwarg, stars="**")] if arguments.kwarg else found


def _original(kind: type) -> type | None:
    """The asynchronous class for which a blocking class stands."""
    return _entries()[kind.__name__.removeprefix("Blocking")][1] if kind.__name__.startswith("Blocking") else None


def _is_shown(kind: type, name: str) -> bool:
    """Whether a member is described with its class. A blocking class describes only those that differ."""
    original = _original(kind)
    if original is None or f"{kind.__name__}.{name}" in _DIFFERENT:
        return True
    if name in _attributes(original):
        return False
    ours, theirs = (_members(each).get(name) for each in (kind, original))
    return not (ours and theirs) or ast.unparse(ours[-1].args) != ast.unparse(theirs[-1].args)


# --- writing Markdown ------------------------------------------------------------------------------------------------


def _class(kind: type) -> Iterator[str]:
    """The blocks about a class, followed by the sections of its methods."""
    node, name = _node(kind), kind.__name__
    docstring = _Docstring.of(node)
    bases = [text for text in map(ast.unparse, node.bases) if _is_known(kind, text.partition("[")[0])]
    if name in _CREATED_BY_USERS:
        (constructor,) = (each for each in node.body if isinstance(each, _Function) and each.name == "__init__")
        yield _code(_signature(name, _parameters(constructor, kind.__module__), ""))
    elif bases or node.type_params:
        yield _code(f"class {name}{_type_parameters(node)}" + (f"({', '.join(bases)})" if bases else ""))
    yield from (_wrap(_markdown(each, name)) for each in docstring.paragraphs)
    if issubclass(kind, KVError) and kind.code is not KVError.code:
        yield f"Its `code` is `{kind.code.name}`."
    if issubclass(kind, Enum) and "Attributes" not in docstring.sections:
        yield _wrap(f"The members are {', '.join(f'`{each.name}`' for each in kind)}.")
    if original := _original(kind):
        yield _comparison(kind, original)
    if name in _CREATED_BY_USERS:
        yield from _list("Arguments", docstring.sections.get("Args", {}), name)
    attributes = {each: text for each, text in _attributes(kind).items() if _is_shown(kind, each)}
    yield from _list("Attributes", attributes, name, kind)
    yield from _list("Raises", docstring.sections.get("Raises", {}), name)
    for member, definitions in _members(kind).items():
        if not _is_property(definitions[0]) and _is_shown(kind, member):
            yield f"#### {name}.{member}"
            yield from _function(definitions, name, kind.__module__)


def _type_parameters(node: ast.ClassDef) -> str:
    return f"[{', '.join(map(ast.unparse, node.type_params))}]" if node.type_params else ""


def _is_known(kind: type, base: str) -> bool:
    """Whether a base class is on the page, or is from Python or Twisted."""
    module = getattr(getattr(sys.modules[kind.__module__], base, None), "__module__", "builtins")
    return base in _entries() or not module.startswith("twistedkv.")


def _comparison(kind: type, original: type) -> str:
    """The members that a blocking class shares with the asynchronous one, and those that it lacks."""
    names = list(_attributes(original) | _members(original))
    same = [_link(f"{original.__name__}.{name}", name) for name in names if _is_same(kind, name)]
    missing = [f"`{name}`" for name in names if not hasattr(kind, name)]
    sentences = [f"It is the blocking form of {_link(original.__name__)}."]
    if same:
        sentences.append(f"These members are the same, without `await`: {', '.join(same)}.")
    if missing:
        sentences.append(f"It lacks {', '.join(missing)}.")
    return _wrap(" ".join(sentences))


def _is_same(kind: type, name: str) -> bool:
    return hasattr(kind, name) and not _is_shown(kind, name)


def _function(definitions: list[_Function], owner: str, module: str) -> Iterator[str]:
    """The blocks about a function or method. If it has overloads, they replace its signature."""
    *overloads, function = definitions
    returns = {
        each: ast.unparse(each.returns).strip("'") if each.returns else "None" for each in overloads or [function]
    }
    signatures = []
    for each, result in returns.items():
        keyword = "async def" if isinstance(each, ast.AsyncFunctionDef) else "def"
        if "coroutine_function" in map(ast.unparse, each.decorator_list):
            keyword, result = "async def", result.removeprefix("AwaitableDeferred[").removesuffix("]")
        marks = [f"@{text}\n" for text in map(ast.unparse, each.decorator_list) if text == "contextmanager"]
        signatures += [
            "".join(marks) + _signature(f"{keyword} {each.name}", _parameters(each, module), f" -> {result}")
        ]
    yield _code("\n".join(signatures))
    docstring = _Docstring.of(function)
    paragraphs = [_markdown(each, owner) for each in docstring.paragraphs]
    types = dict.fromkeys(re.findall(r"\b[A-Z]\w+", " ".join(returns.values())))
    links = [_link(name) for name in types if name in _entries() and name not in ("AwaitableDeferred", "Iteration")]
    paragraphs[0] += "".join(f" See {link}." for link in links if link not in " ".join(paragraphs))
    yield from map(_wrap, paragraphs)
    yield from _list("Arguments", docstring.sections.get("Args", {}), owner)
    yield from _list("Raises", docstring.sections.get("Raises", {}), owner)


def _signature(start: str, parameters: list[str], end: str) -> str:
    line = f"{start}({', '.join(parameters)}){end}"
    if len(line) <= _SIGNATURE_WIDTH:
        return line
    return "\n".join([f"{start}(", *(f"    {each}," for each in parameters), f"){end}"])


def _code(text: str) -> str:
    return f"```py\n{text}\n```"  # not "python", which marks the examples that tests run


def _list(title: str, entries: dict[str, str], owner: str, kind: type | None = None) -> Iterator[str]:
    """A section of a docstring. With ``kind``, the entries are its attributes, and are shown with their types."""
    items = []
    for names, text in entries.items():
        label = ", ".join(_link(name) if title == "Raises" else f"`{name}`" for name in names.split(", "))
        if kind and (written := _type_of(kind, names.split(", ")[-1])):
            label += f" ({_link(written)})"
        description = _markdown(text, owner)
        if description.split()[0].rstrip(",") not in ("None", "URLs", "Twisted's", "False", "True"):
            description = description[0].lower() + description[1:]  # a property's docstring begins with a capital
        items.append(_wrap(f"{label}: {description}", "- "))
    if items:
        yield from (f"**{title}**", "\n".join(items))


def _markdown(text: str, owner: str) -> str:
    """Convert the reStructuredText in a docstring of the class ``owner``."""

    def replace(found: re.Match[str]) -> str:
        code, target, special = found.groups()
        if special:
            return "&lt;" if special == "<" else f"\\{special}"
        if code:
            return f"`{code}`"
        name = re.sub(r"^twistedkv[a-z_.]*\.(?=[A-Z])", "", target)
        return _link(f"{owner}.{name}", name) if _target(f"{owner}.{name}") else _link(name)

    return _MARKUP.sub(replace, " ".join(text.split()))


def _link(name: str, text: str = "") -> str:
    """A name as code, with a link if the page describes it."""
    anchor = re.sub(r"[^\w -]", "", _target(name).lower()).replace(" ", "-")
    return f"[`{text or name}`](#{anchor})" if anchor else f"`{text or name}`"


def _target(name: str) -> str:
    """The heading below which ``Class``, ``Class.member`` or ``function`` is described; empty if there is none."""
    for heading, _ in _ELSEWHERE.values():
        if name == heading:
            return heading
    owner, _, member = name.partition(".")
    heading, value = _entries().get(owner, ("", None))
    if not member or not heading:
        return heading
    if member not in _attributes(value) | _members(value):
        return ""
    if not _is_shown(value, member):
        return _target(name.removeprefix("Blocking"))
    return heading if member in _attributes(value) else name


def _wrap(text: str, bullet: str = "") -> str:
    indent = " " * len(bullet)
    return textwrap.fill(
        text, 120, initial_indent=bullet, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )
