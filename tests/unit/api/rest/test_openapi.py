"""/openapi.json says what the code does. tests/system/api/test_openapi.py checks that with other people's tools."""

import json
import re
from collections.abc import Iterator
from importlib.resources import files
from typing import Any, NamedTuple
from urllib.parse import urlencode

from tests.support.members.rest import Response, RestCase
from twistedkv import __version__
from twistedkv.api.rest import site
from twistedkv.api.rest.conditions import MAX_TAGS
from twistedkv.api.rest.origins import PROTECTION
from twistedkv.api.rest.problems import ProblemKind
from twistedkv.api.rest.requests import DEFAULT_LIMIT

_DOCUMENT = json.loads(files("twistedkv.api.rest").joinpath("openapi.json").read_bytes())
_COMPONENTS = _DOCUMENT["components"]
_METHODS = ("get", "head", "put", "post", "delete", "patch", "options", "trace")
_FIELDS_OF_ANY_RESPONSE = {
    *("date", "content-type", "content-length"),
    *(name.decode().lower() for name, _ in PROTECTION.pairs),
}


def _resolved(item: dict[str, Any]) -> dict[str, Any]:
    """What a reference refers to, or the item itself."""
    if "$ref" not in item:
        return item
    kind, name = item["$ref"].removeprefix("#/components/").split("/")
    return _COMPONENTS[kind][name]


class _Operation(NamedTuple):
    method: str
    path: str
    parameters: dict[str, dict[str, Any]]  # of the query, by name
    responses: dict[str, dict[str, Any]]

    def target(self, **parameters: object) -> str:
        """A target with these parameters and the required ones. Its key is ``a/b``, and its directory is ``a``."""
        required = {"key": "a/b", "recursive": "true"}
        query = {name: required[name] for name, each in self.parameters.items() if each.get("required")}
        return f"{self.path.format(key='a/b', directory='a')}?{urlencode(query | parameters)}"


def _operations() -> Iterator[_Operation]:
    for path, item in _DOCUMENT["paths"].items():
        for method in filter(item.__contains__, _METHODS):
            parameters = map(_resolved, [*item.get("parameters", ()), *item[method].get("parameters", ())])
            yield _Operation(
                method=method.upper(),
                path=path,
                parameters={each["name"]: each for each in parameters if each["in"] == "query"},
                responses={status: _resolved(each) for status, each in item[method]["responses"].items()},
            )


def _operations_with(parameter: str) -> list[_Operation]:
    return [each for each in _operations() if parameter in each.parameters]


class DescriptionTests(RestCase):
    def send(self, operation: _Operation, *headers: str, **parameters: object) -> Response:
        body = b"{}" if operation.method in ("PUT", "POST") else b""
        return self.http(operation.method, operation.target(**parameters), *headers, body=body)

    def test_served(self) -> None:
        """A member serves the document with its own version."""
        expected = {**_DOCUMENT, "info": {**_DOCUMENT["info"], "version": __version__}}
        self.assertEqual(self.get("/openapi.json").json, expected)

    def test_methods(self) -> None:
        """Each path is described with exactly the methods that it allows."""
        self.assertLessEqual(set(site._OTHERS), set(_DOCUMENT["paths"]))
        for path in _DOCUMENT["paths"]:
            operations = [each for each in _operations() if each.path == path]
            allowed = self.http("OPTIONS", operations[0].target()).headers["allow"].split(", ")
            self.assertEqual({each.method for each in operations}, set(allowed), path)

    def test_parameters(self) -> None:
        """Each operation is described with exactly the parameters that it takes."""
        naming = {"/kv": ["key"], "/kv/": ["prefix"], "/kv/{directory}/": ["prefix"]}
        for operation in _operations():
            path = operation.path
            methods = site._OTHERS.get(path) or (site._DIRECTORY if path.endswith("/") else site._KEY)
            if operation.method != "OPTIONS":
                self.assertEqual(set(operation.parameters), {*naming.get(path, ()), *methods[operation.method]}, path)

    def test_bounds_of_numbers(self) -> None:
        """The lowest and the highest number of each parameter are accepted, and their neighbours are refused."""
        for name in ("rev", "limit", "wait", "ttl"):
            operation = _operations_with(name)[0]
            schema = _resolved(operation.parameters[name]["schema"])
            (number,) = (each for each in schema.get("anyOf", [schema]) if each["type"] == "integer")
            lowest, highest = number["minimum"], number["maximum"]
            self.put("/kv/a/b")
            refused = [
                self.send(operation, **{name: each}).status == 400
                for each in (lowest - 1, lowest, highest, highest + 1)
            ]
            self.assertEqual(refused, [True, False, False, True], name)
        self.assertEqual(_COMPONENTS["parameters"]["limit"]["schema"]["default"], DEFAULT_LIMIT)

    def test_patterns_of_durations(self) -> None:
        """At the edges of their ranges, the patterns of durations accept what the member accepts."""
        self.put("/kv/a/b")
        edges = {
            "wait": ["0s", "999999ms", "3600s", "3601s", "59m59s", "60m", "60m1s", "61m", "1h", "2h", "1d", "s"],
            "ttl": ["0s", "1ms", "1h30m", "999999h999999m999999m999999m", "9999999h", "1d", "s"],
        }
        for name, texts in edges.items():
            operation = _operations_with(name)[0]
            (pattern,) = (
                each["pattern"] for each in operation.parameters[name]["schema"]["anyOf"] if "pattern" in each
            )
            for text in texts:
                is_accepted = self.send(operation, **{name: text}).status != 400
                self.assertEqual(bool(re.search(pattern, text)), is_accepted, f"{name}={text}")

    def test_pattern_of_etags(self) -> None:
        """The pattern of the conditions accepts what the member accepts."""
        most = ", ".join(['"7"'] * MAX_TAGS)
        for text in ["*", "7", 'W/"7"', '"a b", 8', '"7', '"7" "8"', most, f'{most}, "8"']:
            is_accepted = self.get("/kv/a", f"If-Match: {text}").status != 400
            self.assertEqual(bool(re.search(_COMPONENTS["schemas"]["ETags"]["pattern"], text)), is_accepted, text)

    def test_problem_codes(self) -> None:
        """Each code is listed, and is explained by the responses with its status."""
        self.assertEqual(set(_COMPONENTS["schemas"]["ProblemCode"]["enum"]), {kind.code for kind in ProblemKind})
        explained = {
            (code, int(status))
            for operation in _operations()
            for status, response in operation.responses.items()
            for code in re.findall(r"`([a-z-]+)`:", response["description"])
        }
        in_operations = set(ProblemKind) - {ProblemKind.METHOD_NOT_ALLOWED}
        self.assertEqual(explained, {(kind.code, kind.status) for kind in in_operations})

    def test_statuses_and_fields(self) -> None:
        """Responses have no status and no header field that is not described. Schemathesis overlooks such fields."""
        conditions = ["If-Match: *", 'If-Match: "1"', "If-None-Match: *"]
        for operation in _operations():
            for header in [*conditions, "Accept: */*", "Content-Encoding: gzip", "Origin: https://other.example"]:
                self.put("/kv/a/b?ttl=1h")
                self.put("/kv/a/c")
                parameters = {name: 1 for name in ("limit", "ttl") if name in operation.parameters}
                response = self.send(operation, header, **parameters)
                case = f"{operation.method} {operation.path} with {header}"
                self.assertIn(str(response.status), operation.responses, case)
                described = {name.lower() for name in operation.responses[str(response.status)].get("headers", ())}
                self.assertEqual(set(response.headers) - _FIELDS_OF_ANY_RESPONSE - described, set(), case)

    def test_links(self) -> None:
        """Operations have different IDs, and links lead to them."""
        text = json.dumps(_DOCUMENT["paths"])
        items = _DOCUMENT["paths"].values()
        ids = [item[method]["operationId"] for item in items for method in _METHODS if method in item]
        self.assertEqual(sorted(ids), sorted(set(re.findall(r'"operationId": "(\w+)"', text))))
