"""The parameter ``filter``: a Boolean expression over the fields of an element, in the language of go-bexpr.

    expression  = conjunction {"or" conjunction}
    conjunction = negation {"and" negation}
    negation    = "not" negation | "(" expression ")" | comparison
    comparison  = selector ("==" | "!=") value | selector ["not"] ("contains" | "matches") value
                | value ["not"] "in" selector | selector "is" ["not"] "empty"

A comparison holds for a list of objects, such as ``Checks.Status``, if it holds for any of them.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from time import thread_time
from typing import Any, Final, NoReturn
from weakref import WeakKeyDictionary

import orjson

from twistedkv.agent.http.consul.catalog.patterns import compile_pattern
from twistedkv.agent.http.consul.catalog.records import EncodedElement
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.scheduling.slices import Steps

MAX_FILTER_LENGTH: Final = 4096
MAX_FILTER_DEPTH: Final = 32
MAX_PROGRAM_SIZE: Final = 10_000  # The size of all patterns of a filter, with their repetitions expanded.
# The most work for one element. A unit compares one character with one part of a pattern, in about 10 ns.
MAX_ELEMENT_COST: Final = 5_000_000
# The work of backtracking is not known in advance, so patterns also have limits in CPU time.
MAX_ELEMENT_MATCH_S: Final = 0.1
MAX_REQUEST_MATCH_S: Final = 2

_SLICE_MATCH_S: Final = 0.005
_SLICE_COST: Final = 500_000
_COMPARISON_COST: Final = 100
_CACHED_FILTERS: Final = 64

_NAME: Final = r"[A-Za-z][A-Za-z0-9_]*"
_STRING: Final = r'"(?:[^"\\\n]|\\.)*"|`[^`]*`'
_NUMBER: Final = r"-?[0-9]+(?:\.[0-9]+)?"
_TOKEN: Final = re.compile(rf"{_NAME}(?:\.{_NAME}|\[\s*(?:{_STRING})\s*\])*|{_STRING}|{_NUMBER}|[=!]=|\S")
_PART: Final = re.compile(f"{_NAME}|{_STRING}")
_ESCAPE: Final = re.compile(r'\\(?:[abfnrtv\\"]|x[0-9a-fA-F]{2}|[0-3][0-7]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})?')
_BOOLEANS: Final = dict.fromkeys(("1", "t", "true"), True) | dict.fromkeys(("0", "f", "false"), False)

# A schema is a type, an object's schemas by field, or a list with the schema of its objects. A map has only _ANY_KEY.
_ANY_KEY: Final = ""
_TEXTS: Final = {_ANY_KEY: str}
_NODE_NAME: Final = "node name"  # A text that is found with or without its capitals.
_NODE: Final = dict.fromkeys(("ID", "Address", "Datacenter"), str) | {"Node": _NODE_NAME, "TaggedAddresses": _TEXTS}
_SERVICE: Final = dict.fromkeys(("Kind", "ID", "Address"), str) | {
    "Port": int,
    "Tags": list,
    "Meta": _TEXTS,
    "TaggedAddresses": {_ANY_KEY: {"Address": str, "Port": int}},
    "Weights": {"Passing": int, "Warning": int},
    "EnableTagOverride": bool,
    "Connect": {"Native": bool},
    "Proxy": {"DestinationServiceName": str, "DestinationServiceID": str},
}
_CHECK_TEXTS: Final = ("CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "ServiceName", "Type")
_CHECK: Final = dict.fromkeys(_CHECK_TEXTS, str) | {"Node": _NODE_NAME, "ServiceTags": list}


class Subject(Enum):
    """The kinds of elements that can be filtered. The values are their schemas."""

    NODE = _NODE | {"Meta": _TEXTS}
    SERVICE = _SERVICE | {"Service": str}
    CHECK = _CHECK
    MEMBER = {"Name": _NODE_NAME, "Addr": str, "Port": int, "Tags": _TEXTS, "Status": int}
    CATALOG = _NODE | {"NodeMeta": _TEXTS, "ServiceName": str} | {f"Service{name}": _SERVICE[name] for name in _SERVICE}
    HEALTH = {"Node": NODE, "Service": SERVICE, "Checks": [CHECK]}


@dataclass(slots=True)
class _Evaluation:
    """The fields of one element, and the work that they have caused so far."""

    fields: Mapping[str, Any]
    cost: int
    max_match_s: float
    match_s: float = 0

    def charge(self, cost: int) -> None:
        self.cost += cost
        if self.cost > MAX_ELEMENT_COST:
            raise ConsulRequestError("The filter is too expensive: use fewer comparisons and shorter patterns")


_Condition = Callable[[_Evaluation], bool]
_Test = Callable[[Any, _Evaluation], bool]


class FilterExpression:
    """A parsed filter. It remembers its results, so that a change of a list costs only one evaluation."""

    def __init__(self, condition: _Condition) -> None:
        self._condition = condition
        self._results: WeakKeyDictionary[EncodedElement, bool] = WeakKeyDictionary()

    def select(self, elements: Sequence[EncodedElement]) -> Steps[list[EncodedElement]]:
        """The elements for which the expression holds. Raises ConsulRequestError."""
        selected, cost = [], 0
        match_s = slice_start_s = 0.0
        for element in elements:
            result = self._results.get(element)
            if result is None:
                max_match_s = min(MAX_ELEMENT_MATCH_S, MAX_REQUEST_MATCH_S - match_s)
                evaluation = _Evaluation(orjson.loads(element.encoded), len(element.encoded), max_match_s)
                result = self._results[element] = self._condition(evaluation)
                cost += evaluation.cost
                match_s += evaluation.match_s
            if result:
                selected.append(element)
            if cost >= _SLICE_COST or match_s - slice_start_s >= _SLICE_MATCH_S:
                cost, slice_start_s = 0, match_s
                yield
        return selected


@lru_cache(_CACHED_FILTERS)
def parse_filter(text: str, subject: Subject) -> FilterExpression | None:
    """Parse an expression; None if it is empty. Raises ConsulRequestError."""
    try:
        if len(text) > MAX_FILTER_LENGTH:
            raise ValueError(f"it can have up to {MAX_FILTER_LENGTH} characters")
        return FilterExpression(_Parser(text, subject).whole()) if text.strip() else None
    except ValueError as error:
        raise ConsulRequestError(f"Invalid filter: {error}") from None


class _Parser:
    """Turns an expression into a function. Its methods raise ValueError."""

    def __init__(self, text: str, subject: Subject) -> None:
        self._tokens: list[str] = ["", *reversed(_TOKEN.findall(text))]  # The next one comes last; "" is the end.
        self._subject = subject
        self._program_size = 0

    def whole(self) -> _Condition:
        condition = self._expression(depth=0)
        if self._tokens[-1]:
            self._unexpected("and, or, or the end")
        return condition

    def _expression(self, depth: int) -> _Condition:
        alternatives = [[self._negation(depth)]]
        while self._tokens[-1] in ("and", "or"):
            if self._tokens.pop() == "or":
                alternatives.append([])
            alternatives[-1].append(self._negation(depth))
        return lambda evaluation: any(all(term(evaluation) for term in terms) for terms in alternatives)

    def _negation(self, depth: int) -> _Condition:
        if depth > MAX_FILTER_DEPTH:
            raise ValueError(f"parentheses and negations can be nested {MAX_FILTER_DEPTH} levels deep")
        if self._accept("not"):
            negated = self._negation(depth + 1)
            return lambda evaluation: not negated(evaluation)
        if not self._accept("("):
            return self._comparison()
        condition = self._expression(depth + 1)
        self._expect(")")
        return condition

    def _comparison(self) -> _Condition:
        first = self._operand()
        is_negated = self._accept("not")
        operator = self._expect("in", "contains", "matches", *(() if is_negated else ("==", "!=", "is")))
        if operator == "is":
            is_negated = self._accept("not")
            self._expect("empty")
            selector, value = first, ""
        else:
            selector, value = (self._operand(), first) if operator == "in" else (first, self._operand())
        path = [_text(part) for part in _PART.findall(selector)] if selector[0].isalpha() else [selector]
        is_negated = is_negated or operator == "!="
        # As in Consul, a key that a map lacks equals nothing and contains nothing, but any pattern holds for it.
        if_missing = not is_negated if operator == "is" else is_negated or operator == "matches"

        def follow(schema: Any, names: Sequence[str]) -> _Test:
            if not names:
                test = self._test(schema, operator, _text(value), selector)
                return lambda found, evaluation: test(found, evaluation) != is_negated
            if isinstance(schema, list):
                inner = follow(schema[0], names)
                return lambda found, evaluation: any(inner(each, evaluation) for each in found or ())
            name, *others = names
            if not isinstance(schema, dict) or not (name in schema or _ANY_KEY in schema):
                known = f"; the fields there are {', '.join(schema)}" if isinstance(schema, dict) else ""
                raise ValueError(f"the selector {selector} is not valid at {name}{known}")
            is_map = _ANY_KEY in schema
            inner = follow(schema[_ANY_KEY if is_map else name], others)

            def step(found: Any, evaluation: _Evaluation) -> bool:
                evaluation.charge(_COMPARISON_COST)
                member = (found or {}).get(name)
                return if_missing if is_map and member is None else inner(member, evaluation)

            return step

        outermost = follow(self._subject.value, path)
        return lambda evaluation: outermost(evaluation.fields, evaluation)

    def _test(self, schema: Any, operator: str, value: str, selector: str) -> _Test:
        """The test of a field, which is None if an element lacks it."""
        if schema is _NODE_NAME:
            test = self._test(str, operator, value if operator == "matches" else value.lower(), selector)
            return lambda found, evaluation: any(test(name, evaluation) for name in {found, (found or "").lower()})
        is_searchable = schema in (str, list) or (isinstance(schema, dict) and _ANY_KEY in schema)
        if operator in ("==", "!=") and schema in (str, int, bool):
            expected = _converted(value, schema)
            return lambda found, _: bool((found or schema()) == expected)
        if operator == "is" and (is_searchable or isinstance(schema, list)):
            return lambda found, _: not found
        if operator in ("in", "contains") and is_searchable:

            def contains(found: Any, evaluation: _Evaluation) -> bool:
                evaluation.charge(len(found or ()))
                return value in (found or ("" if schema is str else ()))

            return contains
        if operator == "matches" and schema is str:
            return self._matches(value)
        raise ValueError(f"the operator {operator} does not apply to {selector}")

    def _matches(self, pattern: str) -> _Test:
        compiled, size = compile_pattern(pattern, MAX_PROGRAM_SIZE - self._program_size)
        self._program_size += size

        def matches(found: str | None, evaluation: _Evaluation) -> bool:
            text = found or ""
            evaluation.charge(10 * _COMPARISON_COST + size * len(text))
            while (timeout_s := evaluation.max_match_s - evaluation.match_s) > 0:
                start_s = thread_time()
                try:
                    return compiled.search(text, concurrent=False, timeout=timeout_s) is not None
                except TimeoutError:
                    continue  # The timeout may also count time in which this thread did not run.
                finally:
                    evaluation.match_s += thread_time() - start_s
            advice = "begin it with ^, and avoid repetitions that can match the same text"
            raise ConsulRequestError(f"The filter's pattern `{pattern}` takes too long: {advice}")

        return matches

    def _operand(self) -> str:
        if not re.match(f"{_NAME}|{_STRING}|{_NUMBER}", self._tokens[-1]):
            self._unexpected("a selector, a number, or text in double quotes")
        return self._tokens.pop()

    def _accept(self, token: str) -> bool:
        return self._tokens[-1] == token and bool(self._tokens.pop())

    def _expect(self, *tokens: str) -> str:
        if self._tokens[-1] not in tokens:
            self._unexpected(" or ".join(tokens))
        return self._tokens.pop()

    def _unexpected(self, expected: str) -> NoReturn:
        raise ValueError(f"expected {expected}, but found {self._tokens[-1] or 'the end'}")


def _text(token: str) -> str:
    """The text of an operand. Text in double quotes has the escape sequences of Go, and that in backquotes has none."""

    def unescaped(escape: re.Match[str]) -> str:
        if escape[0] == "\\":
            raise ValueError(f"{token} has an unknown escape sequence; put a pattern into backquotes")
        character = escape[0].encode().decode("unicode_escape")
        return character if escape[0][1] in "uU" else character.encode("latin-1").decode(errors="surrogateescape")

    if token.startswith('"'):
        # Hexadecimal and octal escape sequences are bytes of UTF-8.
        return _ESCAPE.sub(unescaped, token[1:-1]).encode(errors="surrogateescape").decode()
    return token[1:-1] if token.startswith("`") else token


def _converted(value: str, kind: type) -> object:
    try:
        return _BOOLEANS[value.lower()] if kind is bool else kind(value)
    except KeyError, ValueError:
        raise ValueError(f"{value!r} is not {'true or false' if kind is bool else 'a whole number'}") from None
