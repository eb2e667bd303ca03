"""The reference of the HTTP API, from ``twistedkv/api/rest/openapi.yaml``."""

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from tools.openapi import description
from tools.reference._markdown import table
from twistedkv.api.rest.problems import ProblemKind

Node = dict[str, Any]  # an object of the OpenAPI document

_INTRODUCTION: Final = """\
# HTTP API

This page is generated from `/openapi.json`. [The HTTP API](../http.md) has examples.
"""
_METHODS: Final = ("get", "head", "put", "post", "delete")  # OPTIONS is the same for all paths
_CAUSE: Final = re.compile(r"`([a-z-]+)`: (.*?)(?= `[a-z-]+`: |\Z)")


def page() -> str:
    """The requests, their parameters and header fields, the bodies, and the errors."""
    document = description()
    components = document["components"]
    lines = [
        _INTRODUCTION,
        document["info"]["description"],
        *_requests(document["paths"], components),
        *_parameters(components["parameters"].values()),
        *_response_fields(components["headers"]),
        *_bodies(components["schemas"]),
        *_errors(components["responses"].values()),
    ]
    return "\n".join(lines)


def _requests(paths: Node, components: Node) -> Iterator[str]:
    """A section for each operation. Operations that would have the same text share one."""
    requests: dict[str, list[str]] = {}  # by the text
    titles: dict[str, str] = {}
    for path, item in paths.items():
        names = [_resolved(each, components) for each in item.get("parameters", ())]
        query = "".join(f"?{each['name']}={{{each['name']}}}" for each in names if each["in"] == "query")
        for method in filter(item.__contains__, _METHODS):
            text = "\n".join(_operation(item[method], components))
            requests.setdefault(text, []).append(f"{method.upper()} {path}{query}")
            titles.setdefault(text, item[method]["summary"])
    yield from ("## Requests", "", "Each path also accepts `OPTIONS`, which lists its methods.", "")
    for text, lines in requests.items():
        yield from (f"### {titles[text]}", "", "```text", *lines, "```", "", text)


def _operation(operation: Node, components: Node) -> Iterator[str]:
    if "description" in operation:
        yield from (operation["description"], "")
    if names := [f"`{_resolved(each, components)['name']}`" for each in operation.get("parameters", ())]:
        yield f"- [Parameters](#parameters): {', '.join(names)}."
    if "requestBody" in operation:
        yield f"- Body: {_message(_resolved(operation['requestBody'], components))}"
    errors = []
    for status, response in operation["responses"].items():
        if status < "400":
            yield f"- **{status}**: {_message(_resolved(response, components))}"
        else:
            errors.append(status)
    yield from (f"- [Errors](#errors): {', '.join(errors)}.", "")


def _message(message: Node) -> str:
    """What a request's body or a response means, with links to the schemas of its content."""
    schemas = [each["schema"] for each in message.get("content", {}).values()]
    links = [_link(_name(each)) for each in schemas if "$ref" in each]
    fields = [f"`{name}`" for name in message.get("headers", ())]
    parts = [
        message.get("description", ""),
        f"See {' and '.join(links)}." if links else "",
        f"Headers: {', '.join(fields)}." if fields else "",
    ]
    return " ".join(filter(None, parts))


def _parameters(parameters: Iterable[Node]) -> Iterator[str]:
    rows = []
    for parameter in parameters:
        schema = parameter["schema"]
        text = parameter["description"]
        if schema.get("type") == "integer":
            text += f" From {schema['minimum']:,} to {schema['maximum']:,}; the default is {schema['default']:,}."
        place = f"{parameter['in']}, required" if parameter.get("required") else parameter["in"]
        rows.append((f"`{parameter['name']}`", place, text))
    yield from ("## Parameters", "", *table(("Name", "In", "Description"), rows))


def _response_fields(fields: Node) -> Iterator[str]:
    rows = [(f"`{name}`", field["description"]) for name, field in fields.items()]
    yield from ("## Response headers", "", *table(("Name", "Description"), rows))


def _bodies(schemas: Node) -> Iterator[str]:
    """A section for each JSON object, and for the stream."""
    yield from ("## Bodies", "")
    for name, schema in schemas.items():
        if not _has_section(name, schema):
            continue
        yield from (f"### {name}", "")
        if "description" in schema:
            yield from (schema["description"].strip(), "")
        if "oneOf" in schema:
            yield from (f"One of {', '.join(_link(_name(each)) for each in schema['oneOf'])}.", "")
        if "properties" in schema:
            yield from _members(schema, schemas)


def _has_section(name: str, schema: Node) -> bool:
    return "properties" in schema or "oneOf" in schema or name == "EventStream"


def _members(schema: Node, schemas: Node) -> Iterator[str]:
    """An object's members with their types, and which of them it must have."""
    members = schema["properties"]
    typed = [f"`{name}` ({_type(member, schemas)})" for name, member in members.items()]
    yield f"- Fields: {', '.join(typed)}."
    yield from (f"- `{name}`: {member['description']}" for name, member in members.items() if "description" in member)
    required = [f"`{name}`" for name in schema.get("required", ())]
    for choice in schema.get("allOf", ()):
        required.append("one of " + ", ".join(f"`{each['required'][0]}`" for each in choice["oneOf"]))
    if required:
        yield f"- Required: {'; '.join(required)}."
    yield ""


def _type(member: Node, schemas: Node) -> str:
    if "$ref" in member:
        name = _name(member)
        if name == "ProblemCode":
            return "one of the [codes](#errors)"
        return _link(name) if _has_section(name, schemas[name]) else _type(schemas[name], schemas)
    if "items" in member:
        return f"list of {_type(member['items'], schemas)}"
    values = [member["const"]] if "const" in member else member.get("enum", [])
    return " or ".join(f'`"{value}"`' for value in values) or member["type"]


def _errors(responses: Iterable[Node]) -> Iterator[str]:
    """Each code that a member can send. A code that no response explains raises a KeyError."""
    causes = {code: cause for response in responses for code, cause in _CAUSE.findall(response["description"])}
    rows = [(str(kind.status), f"`{kind.code}`", _capitalized(causes[kind.code])) for kind in ProblemKind]
    yield from ("## Errors", "", f"The body is a {_link('Problem')}. Statuses 429 and 503 have `Retry-After`.", "")
    yield from table(("Status", "Code", "Cause"), rows)


def _resolved(item: Node, components: Node) -> Node:
    """What a reference refers to, or the item itself."""
    if "$ref" not in item:
        return item
    *_, kind, name = item["$ref"].split("/")
    found: Node = components[kind][name]
    return found


def _name(reference: Node) -> str:
    return str(reference["$ref"]).rpartition("/")[2]


def _link(schema: str) -> str:
    return f"[{schema}](#{schema.lower()})"


def _capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]
