"""Builds the function that turns a tree of keys into an instance of a dataclass or of a pydantic model."""

import inspect
from collections import ChainMap, abc
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import MISSING, InitVar, is_dataclass
from datetime import timedelta
from functools import cache, partial
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Protocol,
    cast,
    get_args,
    get_origin,
    get_type_hints,
    runtime_checkable,
)

from twistedkv.client.settings.scalars import choices_of, is_boolean, plain_value, scalar_reader
from twistedkv.client.settings.tree import InvalidSettingsError, SettingNode, SettingsConflictError, find_members
from twistedkv.pb.keys import as_bytes

Reader = Callable[[SettingNode], Any]

_SEQUENCES: Final = {list: list, abc.Sequence: list, tuple: tuple, set: set, abc.Set: set, frozenset: frozenset}
_MAPPINGS: Final = (dict, abc.Mapping)
_MIN_SECRET_LENGTH: Final = 6  # Shorter values are not redacted, because they also occur in messages by chance.


@runtime_checkable
class _PydanticError(Protocol):
    def errors(self) -> list[dict[str, Any]]: ...
    def error_count(self) -> int: ...


def load_settings[T](values: Mapping[str, str | bytes], kind: type[T], *, strict: bool = False) -> T:
    """Create typed settings without a server: ``load_settings({"db/pool": "5"}, Settings)``.

    The rules are those of ``mirror_settings``. But the order of the changes is unknown, so a key cannot override a part
    of a JSON value.

    Args:
        values: the stored values, by the names of their keys without the prefix.
        kind: a dataclass or a model of pydantic 2.
        strict: also reject keys that belong to no field.

    Raises:
        InvalidSettingsError: a key is invalid, or a required key is missing.
        TypeError: the class or the type of one of its fields is not supported.
    """
    stored = {_stored(name): _stored(value) for name, value in values.items()}
    # Each value counts as newer than the keys below it, because that is the order which a mirror rejects.
    root, problems = SettingNode.of(b"", stored, {key: -key.count(b"/") for key in stored}), {}
    try:
        settings = settings_reader(kind)(root)
    except InvalidSettingsError as error:
        problems = error.problems
        # A conflict ends the reading early, so a key that was not read may still be known.
        strict = strict and not isinstance(error, SettingsConflictError)
    if strict:
        invalid = tuple(key and f"{key}/" for key in problems)  # The same applies below an invalid key.
        unknown = [key for key, is_read in root.usage.items() if not (is_read or key.startswith(invalid))]
        problems = problems | {key: "unknown key" for key in unknown if key not in problems}
    if problems:
        raise InvalidSettingsError(problems)
    return settings


def _stored(text: str | bytes) -> bytes:
    return text.encode(errors="surrogateescape") if isinstance(text, str) else as_bytes(text)


def settings_reader[T](kind: type[T]) -> Callable[[SettingNode], T]:
    """Return a function that creates an instance, or raises :class:`InvalidSettingsError`.

    Raises:
        TypeError: the class or the type of one of its fields is not supported.
    """
    if not _is_record(kind):
        raise TypeError(f"settings must be a dataclass or a model of pydantic 2, not {kind!r}")
    return partial(_read_root, _ReaderBuilder().reader(kind, kind.__name__))


def _read_root(read: Reader, root: SettingNode) -> Any:
    try:
        return read(root)
    except InvalidSettingsError as error:
        raise type(error)(error.problems) from None
    # No stored value may end a mirror, not even one that causes another error, such as a list in a set.
    except Exception as error:
        raise root.invalid(f"creating the object has raised {type(error).__name__}") from None


class _ReaderBuilder:
    """Builds readers for the fields of dataclasses."""

    def __init__(self) -> None:
        self._records: dict[type, Reader] = {}

    def reader(self, annotation: Any, where: str) -> Reader:
        """Return the reader for a type. ``where`` names the field for errors."""
        annotation = _unwrapped(annotation)
        origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
        if annotation in (Any, object):
            return SettingNode.untyped
        if origin is UnionType:
            options = [(option, self.reader(option, where)) for option in arguments if option is not NoneType]
            read = options[0][1] if len(options) == 1 else self._typed_union(options)
            return partial(_read_optional, read, _has_parts(annotation)) if NoneType in arguments else read
        if origin is tuple and arguments and arguments[-1] is not ...:
            return partial(_read_tuple, [self.reader(item, where) for item in arguments])
        if origin in _SEQUENCES:
            return self._sequence(_SEQUENCES[origin], self.reader(arguments[0] if arguments else Any, where))
        if origin in _MAPPINGS:
            name, value = arguments or (str, Any)
            read_name, has_flags = self._name(name, where), _unwrapped(value) is bool
            entries = _nested_entries if _has_parts(value) else partial(_plain_entries, read_name, has_flags)
            return partial(_read_mapping, entries, read_name, self.reader(value, where))
        if not _is_record(annotation):
            return self._scalar(annotation, where)
        if annotation not in self._records:
            # This placeholder serves a class that contains itself.
            self._records[annotation] = partial(self._read_record, annotation)
            self._records[annotation] = self._record(annotation)
        return self._records[annotation]

    def _read_record(self, kind: type, node: SettingNode) -> object:
        return self._records[kind](node)

    def _typed_union(self, options: list[tuple[Any, Reader]]) -> Reader:
        """Prefer the type that the value has in JSON: ``80`` is not a string, and ``007`` is not a number."""
        has_parts = any(_has_parts(option) for option, _ in options)
        kinds = [_json_type(option) for option, _ in options]
        read_in_order = self._union([read for _, read in options])

        @cache
        def reader_for(kind: type, is_stored: bool) -> Reader:
            if kind is int and int not in kinds:
                kind = float
            if kind not in kinds:
                return read_in_order
            if None not in kinds and (kind in (bool, int) or (kind is float and str in kinds)):
                # pydantic would choose another type for the text.
                return lambda node: int(node.text()) if kind is int else kind(cast(float, node.untyped()))
            # Stored text such as "yes" is a boolean, although it is not JSON.
            fitting = (kind, None, bool) if kind is str and is_stored else (kind, None)
            return self._union([read for option, read in options if _json_type(option) in fitting])

        def read(node: SettingNode) -> object:
            node = node if has_parts else node.as_leaf()
            kind = node.json_type() if node.has_value or node.children or node.paths else dict
            return reader_for(kind, node.stored is not None)(node)

        return read

    def _name(self, annotation: Any, where: str) -> Reader:
        """Return the reader for a mapping's names. It converts numbers, so that ``1`` and ``01`` are seen as equal."""
        options = get_args(annotation) if get_origin(annotation) is UnionType else [annotation]
        if annotation in (int, float, bool):
            return _ReaderBuilder().reader(annotation, where)
        # A name is always a string in JSON, so its JSON type must not choose among the types of a union.
        return self._union([self.reader(option, where) for option in options if option is not NoneType])

    def _scalar(self, annotation: Any, where: str) -> Reader:
        if (read := scalar_reader(annotation)) is None:
            raise TypeError(f"{where} has the unsupported type {annotation!r}; use another type, or a pydantic model")
        return read

    def _union(self, readers: list[Reader]) -> Reader:
        return readers[0] if len(readers) == 1 else partial(_read_first, readers)

    def _sequence(self, kind: type, read: Reader) -> Reader:
        return lambda node: kind(_read_all(partial(read, item) for item in node.items().values()))

    def _record(self, kind: Any) -> Reader:
        if _is_pydantic(kind):
            return partial(_validate, kind, _InputBuilder().reader(kind, kind.__name__))
        return _DataclassReader(kind, self)


class _DataclassReader:
    def __init__(self, kind: Any, builder: _ReaderBuilder) -> None:
        self._kind = kind
        types = _field_types(kind)
        self._has_parts = {name: _has_parts(hint) for name, hint in types.items()}
        self._readers = {name: builder.reader(hint, f"{kind.__name__}.{name}") for name, hint in types.items()}

    def __call__(self, node: SettingNode, default: object = MISSING) -> object:
        """Read an instance. Missing keys keep the values of ``default``, if that is an instance."""
        members = find_members(node.members(fields=self._has_parts), self._has_parts)
        values = _read_all(partial(self._field, node, members, name, default) for name in self._readers)
        try:
            return self._kind(**dict(zip(self._readers, values, strict=True)))
        except Exception as error:  # The class's __post_init__ may raise anything.
            reason = _redacted(f"{type(error).__name__}: {error}", node)
        raise node.invalid(reason)

    def _field(self, node: SettingNode, members: dict[str, SettingNode], name: str, parent: object) -> object:
        declared, read = self._kind.__dataclass_fields__[name], self._readers[name]
        default = getattr(parent, name, MISSING) if isinstance(parent, self._kind) else MISSING
        if default is MISSING:
            default = declared.default
        if default is MISSING and declared.default_factory is not MISSING:
            with suppress(TypeError):  # This fails for a nested class with required fields, which the keys may provide.
                default = declared.default_factory()
        if (member := members.get(name)) is None:
            return read(node.absent(name)) if default is MISSING else default
        return read(member, default) if isinstance(read, _DataclassReader) else read(member)


class _InputBuilder(_ReaderBuilder):
    """Builds readers for the input of pydantic: dictionaries, lists and text, which pydantic converts and checks."""

    def reader(self, annotation: Any, where: str) -> Reader:
        read = super().reader(annotation, where)

        def read_or_pass_on(node: SettingNode) -> object:
            try:
                return read(node)
            except InvalidSettingsError as error:
                if node.children or node.paths or isinstance(error, SettingsConflictError):
                    raise
                return node.raw()  # A validator may still accept it, such as a comma-separated list.

        return read_or_pass_on

    def _scalar(self, annotation: Any, where: str) -> Reader:
        has_numbers = any(not isinstance(plain_value(choice), str) for choice in choices_of(annotation))
        if has_numbers or annotation in (bytes, timedelta):
            return super()._scalar(annotation, where)
        if _has_parts(annotation):
            return SettingNode.untyped
        return SettingNode.raw

    def _union(self, readers: list[Reader]) -> Reader:
        return readers[0] if len(readers) == 1 else partial(_read_alternatives, readers)

    def _sequence(self, kind: type, read: Reader) -> Reader:
        return super()._sequence(list, read)

    def _record(self, kind: Any) -> Reader:
        types = dict(_pydantic_inputs(kind)) if _is_pydantic(kind) else _field_types(kind)
        readers = {name: self.reader(hint, f"{kind.__name__}.{name}") for name, hint in types.items()}
        if getattr(kind, "__pydantic_root_model__", False):
            return readers["root"]
        has_parts = {name: _has_parts(hint) for name, hint in types.items()}

        def read(node: SettingNode) -> dict[str, object]:
            found = find_members(node.members(fields=has_parts), has_parts)
            values = _read_all(partial(readers[name], member) for name, member in found.items())
            return _required_sections(kind) | dict(zip(found, values, strict=True))

        return read


def _read_all[T](reads: Iterable[Callable[[], T]]) -> list[T]:
    """Return the results, or raise one error with the problems of all."""
    values, problems, kind = [], {}, InvalidSettingsError
    for read in reads:
        try:
            values.append(read())
        except InvalidSettingsError as error:
            problems.update(error.problems)
            if isinstance(error, SettingsConflictError):
                kind = SettingsConflictError
    if problems:
        raise kind(problems)
    return values


def _accepted(readers: list[Reader], node: SettingNode) -> Iterator[object]:
    """Yield the result of each reader whose type fits."""
    for read in readers:
        try:
            yield read(node)
        except SettingsConflictError:
            raise
        except InvalidSettingsError:
            continue


def _read_first(readers: list[Reader], node: SettingNode) -> object:
    content = next(_accepted(readers[:-1], node), MISSING)
    return readers[-1](node) if content is MISSING else content


def _read_optional(read: Reader, has_parts: bool, node: SettingNode) -> object:
    return None if (node if has_parts else node.as_leaf()).is_null else read(node)


def _read_tuple(readers: list[Reader], node: SettingNode) -> tuple[object, ...]:
    if list(map(int, items := node.items())) != list(range(len(readers))):
        raise node.invalid(f"expected {len(readers)} items, numbered from 0")
    return tuple(_read_all(map(partial, readers, items.values())))


def _read_mapping(entries: Reader, read_name: Reader, read_value: Reader, node: SettingNode) -> dict[object, object]:
    if not (node.has_value or node.children or node.paths):
        raise node.invalid("the key is missing")
    members = entries(node)
    reads = [partial(read_name, member.part(name)) for name, member in members.items()]
    results = _read_all(reads + [partial(read_value, member) for member in members.values()])
    names, values = results[: len(members)], results[len(members) :]
    mapping: dict[object, object] = {}
    for name, value, member in zip(names, values, members.values(), strict=True):
        if mapping.setdefault(name, value) is not value and mapping[name] != value:
            raise member.conflict("two names with different values are equal in the declared type; delete one of them")
    return mapping


def _nested_entries(node: SettingNode) -> dict[str, SettingNode]:
    node.check_names()
    return node.members()


def _plain_entries(read_name: Reader, has_flags: bool, node: SettingNode) -> dict[str, SettingNode]:
    """Return the entries of a mapping whose values have no parts. Their names may contain slashes.

    A key below an entry is unknown if its name does not fit the type, or if it is no Boolean in a mapping of flags.
    """
    members = node.members(has_leaves=True)

    def is_unknown(name: str, member: SettingNode) -> bool:
        entry, slash, _ = name.partition("/")
        if not (slash and entry in members and member.stored is not None):
            return False
        return (has_flags and not is_boolean(member)) or not list(_accepted([read_name], member.part(name)))

    return {name: member for name, member in members.items() if not is_unknown(name, member)}


def _read_alternatives(readers: list[Reader], node: SettingNode) -> object:
    """Return input that suits each type of a union, so that pydantic can choose."""
    inputs = list(_accepted(readers, node))
    if objects := [content for content in inputs if isinstance(content, dict)]:
        return dict(ChainMap(*objects))
    lists = [content for content in inputs if isinstance(content, list)]
    return (lists or inputs)[0] if inputs else readers[0](node)


def _validate(kind: Any, read: Reader, node: SettingNode) -> object:
    """Create an instance of a pydantic class, and translate the locations of its errors to keys."""
    content = read(node) if node.has_value or node.children else _required_sections(kind)
    try:
        return kind.__pydantic_validator__.validate_python(content, strict=False)  # Every value is stored as text.
    except Exception as error:  # pydantic passes on most exceptions of validators.
        details = error.errors() if isinstance(error, _PydanticError) else [{"msg": f"{type(error).__name__}: {error}"}]
    raise InvalidSettingsError({_key_of(detail, node): _redacted(detail["msg"], node) for detail in details})


def _key_of(detail: dict[str, Any], node: SettingNode) -> str:
    for name in map(str, detail.get("loc", ())):
        member = node.children.get(name) or node.paths.get(name)
        if member := member or find_members(node.children, {name: True}).get(name):
            node = member
        # The last condition excludes a name that is the tag of a union.
        elif detail["type"] == "missing" and not node.has_value and name not in node.texts():
            node = node.absent(name)
    return node.key


def _redacted(message: str, node: SettingNode) -> str:
    """Remove stored values from a message of the program's own checks."""
    for text in sorted(node.texts(), key=len, reverse=True):
        if len(text) >= _MIN_SECRET_LENGTH:
            message = message.replace(text, "***")
    return message


def _pydantic_fields(kind: Any) -> dict[str, Any]:
    if hasattr(kind, "model_rebuild"):
        kind.model_rebuild()  # This resolves the names of classes that were defined later.
        return dict(kind.model_fields)
    return dict(kind.__pydantic_fields__)


def _pydantic_inputs(kind: Any) -> Iterator[tuple[str, Any]]:
    """Yield each name that a pydantic class accepts, with its type."""
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    for name, declared in _pydantic_fields(kind).items():
        alias = declared.validation_alias or name
        for choice in getattr(alias, "choices", [alias]):
            yield (choice, declared.annotation) if isinstance(choice, str) else (choice.path[0], Any)
        if config.get("populate_by_name") or config.get("validate_by_name"):
            yield name, declared.annotation


def _required_sections(kind: Any) -> dict[str, object]:
    """Return empty input for nested models without a default, so that their own defaults apply."""
    fields = _pydantic_fields(kind) if _is_pydantic(kind) else {}
    return {
        declared.validation_alias or name: _required_sections(declared.annotation)
        for name, declared in fields.items()
        if declared.is_required() and _is_record(declared.annotation)
        if isinstance(declared.validation_alias, str | None)
    }


def _field_types(kind: Any) -> dict[str, Any]:
    """Return the types of a dataclass's arguments."""
    try:
        hints = get_type_hints(kind)
    except NameError as error:
        raise TypeError(f"cannot resolve the types of {kind.__name__}: {error}; define it at module level") from None
    return {name: hints[name] for name in inspect.signature(kind).parameters if name in kind.__dataclass_fields__}


def _unwrapped(annotation: Any) -> Any:
    """Return the type behind ``Annotated``, ``Final``, ``InitVar``, ``NewType`` and the ``type`` statement."""
    if get_origin(annotation) in (Annotated, Final):
        return _unwrapped(get_args(annotation)[0])
    if isinstance(annotation, InitVar):
        return _unwrapped(annotation.type)
    inner = getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None)
    return annotation if inner is None else _unwrapped(inner)


def _has_parts(annotation: Any) -> bool:
    """Whether keys below a field's key can belong to the field."""
    annotation = _unwrapped(annotation)
    origin = get_origin(annotation) or annotation
    if origin is UnionType:
        return any(map(_has_parts, get_args(annotation)))
    is_collection = isinstance(origin, type) and issubclass(origin, abc.Collection)
    return origin in (Any, object) or _is_record(origin) or (is_collection and not issubclass(origin, str | bytes))


def _json_type(annotation: Any) -> type | None:
    """Return the JSON type that corresponds to a type, or None if there is not exactly one."""
    annotation = _unwrapped(annotation)
    origin = get_origin(annotation) or annotation
    if origin in _SEQUENCES:
        return list
    if origin in _MAPPINGS or (_is_record(origin) and not getattr(origin, "__pydantic_root_model__", False)):
        return dict
    return origin if origin in (bool, int, float, str) else None


def _is_record(kind: object) -> bool:
    return isinstance(kind, type) and (is_dataclass(kind) or _is_pydantic(kind))


def _is_pydantic(kind: object) -> bool:
    return hasattr(kind, "__pydantic_validator__")
