"""Parses the definitions of services and checks that clients register, and that the agent stores.

Stored definitions go through the same parser as requests, so neither can make the agent run a command.
"""

import json
import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from twistedkv.agent.http.consul.jsonobject import JSONObject, text_list
from twistedkv.agent.http.consul.registration.details import CheckLabel, ServiceDetails
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.checks import Check
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult
from twistedkv.config.urls import is_address

MAX_CHECKS: Final = 32  # The most checks that one service can have.
MAX_DEFINITION_BYTES: Final = 128 << 10  # The largest size of one service with its checks, as JSON.
MAX_ID_LENGTH: Final = 512

PASSING: Final = "passing"
WARNING: Final = "warning"
CRITICAL: Final = "critical"

# These three are Consul's values.
_DEFAULT_TIMEOUT_S: Final = 10.0
_MIN_INTERVAL_S: Final = 1.0
_MIN_DEREGISTRATION_S: Final = 60.0

_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,254}")
_HTTP_URL: Final = re.compile(r"(?P<scheme>https?://)(?:(?P<login>[^/?#]*)@)?(?P<rest>.*)", re.IGNORECASE)
_KINDS: Final = ("HTTP", "TCP", "GRPC", "TTL")
_CHECK_SETTINGS: Final = (
    *_KINDS,
    *("Header", "TLSSkipVerify", "GRPCUseTLS", "Interval", "Timeout"),
    *("FailuresBeforeCritical", "DeregisterCriticalServiceAfter"),
)
_OTHER_KINDS: Final = "use an HTTP, TCP, GRPC or TTL check"
_UNSUPPORTED_IN_CHECKS: Final = {
    **dict.fromkeys(
        ("Args", "ScriptArgs", "Script", "DockerContainerID"),
        f"this API never runs commands; {_OTHER_KINDS}, or tkv service register --check",
    ),
    **dict.fromkeys(("UDP", "H2PING", "AliasNode", "AliasService", "OSService", "TCPUseTLS"), _OTHER_KINDS),
    "Body": "an HTTP check sends GET",
    "TLSServerName": "set the header Host instead",
    "DisableRedirects": "an HTTP check follows redirects on the same host",
}
_UNSUPPORTED_IN_SERVICES: Final = {
    **dict.fromkeys(("Kind", "Connect", "Proxy"), "there is no service mesh"),
    **dict.fromkeys(("SocketPath", "Ports"), "use Address and Port"),
}


@dataclass(frozen=True, slots=True)
class CheckDefinition:
    """A check of a service.

    Attributes:
        settings: the fields of the definition that say how the check works.
        probe: what the agent runs; None for a TTL check.
        deregister_after_s: for how long the check may be critical before its service is removed; 0 for no limit.
    """

    id: str
    label: CheckLabel
    settings: Mapping[str, Any] = field(default_factory=dict)
    probe: Check | None = None
    ttl_s: float = 0.0
    deregister_after_s: float = 0.0
    initial_status: str = field(default=CRITICAL, compare=False)

    @classmethod
    def parse(cls, fields: JSONObject, check_id: str, default_name: str) -> CheckDefinition:
        """Read a definition. Raises ValueError."""
        _refuse(fields, _UNSUPPORTED_IN_CHECKS)
        if fields.number("SuccessBeforePassing") > 1:
            raise ValueError("a check passes after one success; leave out SuccessBeforePassing")
        if 0 < fields.number("FailuresBeforeWarning") < fields.number("FailuresBeforeCritical"):
            raise ValueError("a check passes until FailuresBeforeCritical is reached; leave out FailuresBeforeWarning")
        ttl_s = fields.duration_s("TTL")
        kinds = [kind for kind in _KINDS if (ttl_s if kind == "TTL" else fields.text(kind))]
        if len(kinds) != 1:
            raise ValueError("a check needs exactly one of HTTP, TCP, GRPC and TTL")
        (kind,) = kinds
        deregister_after_s = fields.duration_s("DeregisterCriticalServiceAfter")
        return cls(
            id=_checked_id(check_id),
            label=CheckLabel(fields.text("Name") or default_name, fields.text("Notes"), kind.lower()),
            probe=None if ttl_s else _probe(fields, kind, check_id),
            settings={name: fields.raw(name) for name in _CHECK_SETTINGS if fields.has(name)},
            ttl_s=ttl_s,
            deregister_after_s=deregister_after_s and max(deregister_after_s, _MIN_DEREGISTRATION_S),
            initial_status=checked_status(fields.text("Status") or CRITICAL),
        )

    def fields(self) -> dict[str, Any]:
        """The definition as JSON."""
        return {"CheckID": self.id, "Name": self.label.name, "Notes": self.label.notes, **self.settings}


@dataclass(frozen=True, slots=True)
class ServiceDefinition:
    """An instance of a service, with its checks.

    Attributes:
        address: the address as the client has given it; empty if the instance uses the agent's address.
    """

    details: ServiceDetails
    address: str
    instance: Instance
    checks: tuple[CheckDefinition, ...] = ()

    @classmethod
    def parse(cls, fields: JSONObject, node: Node) -> ServiceDefinition:
        """Read the definition of a service on a node. Raises ValueError."""
        _refuse(fields, _UNSUPPORTED_IN_SERVICES)
        details = ServiceDetails.parse(fields)
        if not _NAME.fullmatch(details.name):
            raise ValueError("a service needs a Name of up to 255 letters, digits, _, - and dots")
        _checked_id(details.id)
        host, port = fields.text("Address") or node.address, fields.number("Port")
        instance = Instance(
            details.name.lower(),
            (f"[{host}]" if ":" in host and is_address(host) else host) + (f":{port}" if port else ""),
            filter(None, fields.texts("Tags")),
            meta={name: "" if value is None else value for name, value in fields.mapping("Meta").items()},
            weight=fields.object("Weights").number("Passing") or 1,
            consul=node.fields() | {"HasAddress": bool(fields.text("Address"))},
        )
        if "/" in host or instance.port != (port or None):
            raise ValueError("Address must be only an IP address or a host name; put the port into Port")
        given = [check for check in (fields.object("Check"), *fields.objects("Checks")) if check]
        _check_count(given)  # Count the checks before they are parsed, because a check with TLS loads certificates.
        checks = []
        for number, check in enumerate(given, 1):
            check_id = check.text("CheckID") or f"service:{details.id}" + (f":{number}" if len(given) > 1 else "")
            checks.append(CheckDefinition.parse(check, check_id, f"Service '{details.name}' check"))
        return cls(details, fields.text("Address"), instance).with_checks(checks)

    @property
    def id(self) -> str:
        """The ID, which is unique among the services of an agent."""
        return self.details.id

    def with_checks(self, checks: Sequence[CheckDefinition]) -> ServiceDefinition:
        """Return a copy with these checks. If several have the same ID, the last one is used. Raises ValueError."""
        by_id = {check.id: check for check in checks}
        _check_count(list(by_id))
        details = replace(self.details, checks={check.id: check.label for check in by_id.values()})
        instance = replace(self.instance, consul={**self.instance.consul, **details.fields()})
        changed = ServiceDefinition(details, self.address, instance, tuple(by_id.values()))
        if len(changed.encoded()) > MAX_DEFINITION_BYTES:
            raise ValueError(f"a service with its checks can have up to {MAX_DEFINITION_BYTES >> 10} KiB of JSON")
        return changed

    def encoded(self) -> bytes:
        """The JSON that is stored. It is a valid request to register the service."""
        instance = self.instance
        fields = self.details.fields() | {
            "Address": self.address,
            "Port": instance.port or 0,
            "Tags": instance.tags,
            "Meta": instance.meta,
            "Weights": {"Passing": instance.weight, "Warning": self.details.warning_weight},
            "Checks": [check.fields() for check in self.checks],
        }
        del fields["CheckLabels"]
        return json.dumps(fields).encode()


def status_of(result: CheckResult) -> str:
    """Consul's word for a result."""
    return PASSING if result.is_passing else WARNING if result.is_warning else CRITICAL


def checked_status(status: str) -> str:
    """Return the status of a check. Raises ValueError if there is no such status."""
    if status not in (PASSING, WARNING, CRITICAL):
        raise ValueError("the Status of a check must be passing, warning or critical")
    return status


def _probe(fields: JSONObject, kind: str, check_id: str) -> Check:
    """The check that the agent runs. Its target always begins with a scheme, because other text would be a command."""
    interval_s = fields.duration_s("Interval")
    if not interval_s:
        raise ValueError(f"a check with {kind} needs an Interval, such as 10s")
    target, headers = fields.text(kind), dict[str, str]()
    if kind == "HTTP":
        target, headers = _http_request(fields)
    else:
        scheme = "tcp" if kind == "TCP" else "grpcs" if fields.flag("GRPCUseTLS") else "grpc"
        target = f"{scheme}://{'localhost' if target.startswith(':') else ''}{target}"
    return Check(
        target,
        name=check_id,
        interval_s=max(interval_s, _MIN_INTERVAL_S),
        timeout_s=fields.duration_s("Timeout") or _DEFAULT_TIMEOUT_S,
        failures=fields.number("FailuresBeforeCritical") or 1,
        verify=not fields.flag("TLSSkipVerify"),
        headers=headers,
    )


def _http_request(fields: JSONObject) -> tuple[str, dict[str, str]]:
    """The URL and the headers of an HTTP check. As in Go, a user in the URL means basic authentication."""
    url = _HTTP_URL.fullmatch(fields.text("HTTP"))
    if url is None:
        raise ValueError("HTTP must be a URL that begins with http:// or https://")
    if fields.text("Method").upper() not in ("", "GET", "HEAD"):
        raise ValueError("twistedkv does not support this Method: an HTTP check sends GET")
    given = fields.mapping("Header") if fields.has("Header") else {}  # Otherwise the field is not stored.
    headers = {name: ", ".join(text_list(values, "a Header")) for name, values in given.items()}
    if url["login"] and "authorization" not in map(str.lower, headers):
        user, _, password = url["login"].partition(":")
        headers["Authorization"] = f"Basic {b64encode(unquote_to_bytes(f'{user}:{password}')).decode()}"
    return url["scheme"] + url["rest"], headers


def _refuse(fields: JSONObject, unsupported: Mapping[str, str]) -> None:
    if {fields.text("Namespace").lower(), fields.text("Partition").lower()} - {"", "default"}:
        raise ValueError("twistedkv has no namespaces or partitions; leave out Namespace and Partition")
    for name, advice in unsupported.items():
        if fields.has(name):
            raise ValueError(f"twistedkv does not support {name}: {advice}")


def _check_count(checks: Sequence[object]) -> None:
    if len(checks) > MAX_CHECKS:
        raise ValueError(f"a service can have up to {MAX_CHECKS} checks")


def _checked_id(text: str) -> str:
    if not (0 < len(text) <= MAX_ID_LENGTH and text.isprintable()):
        raise ValueError(f"an ID must be printable text of up to {MAX_ID_LENGTH} characters")
    return text
