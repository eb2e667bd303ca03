"""What a client of Consul's API registers beyond an ordinary instance, and expects to read back from any agent."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.client.discovery.instances import Instance

# The ID of a disabled service's check is this prefix followed by the ID of the service.
SERVICE_MAINTENANCE: Final = "_service_maintenance:"


@dataclass(frozen=True, slots=True)
class CheckLabel:
    """How Consul's API describes a check, apart from its ID and its result.

    Attributes:
        kind: ``http``, ``tcp``, ``grpc``, ``ttl`` or ``maintenance``; empty if it is not known.
    """

    name: str
    notes: str = ""
    kind: str = ""


@dataclass(frozen=True, slots=True)
class ServiceDetails:
    """The content of :attr:`Instance.consul`.

    Attributes:
        name: the name of the service, with the capitals that the client has used.
        checks: the label of each check, by ID. In a health report, that ID is the name of the check.
    """

    id: str
    name: str
    tagged_addresses: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    warning_weight: int = 1
    allows_tag_override: bool = False
    checks: Mapping[str, CheckLabel] = field(default_factory=dict)

    @classmethod
    def of(cls, instance: Instance) -> ServiceDetails:
        """Return the details of any instance.

        An instance without valid details gets an ID that is unique, and usable as a server name in HAProxy.
        """
        if instance.consul:
            with suppress(ValueError):
                details = cls.parse(JSONObject(instance.consul, "Consul"))
                if details.name.lower() == instance.service:
                    return details
        return cls(f"{instance.service}:{instance.host}:{instance.port or 0}", instance.service)

    @classmethod
    def parse(cls, fields: JSONObject) -> ServiceDetails:
        """Read the result of :meth:`fields`, or a service definition, which has no labels. Raises ValueError."""
        addresses = {tag: JSONObject(each, tag) for tag, each in fields.mapping("TaggedAddresses").items()}
        labels = {check_id: JSONObject(each, check_id) for check_id, each in fields.mapping("CheckLabels").items()}
        weights = fields.object("Weights")
        return cls(
            id=fields.text("ID") or fields.text("Name"),
            name=fields.text("Name"),
            tagged_addresses={
                tag: {"Address": each.text("Address"), "Port": each.number("Port")} for tag, each in addresses.items()
            },
            warning_weight=1 if weights.raw("Warning") is None and not weights else weights.number("Warning"),
            allows_tag_override=fields.flag("EnableTagOverride"),
            checks={
                check_id: CheckLabel(each.text("Name"), each.text("Notes"), each.text("Type"))
                for check_id, each in labels.items()
            },
        )

    def fields(self) -> dict[str, Any]:
        """The details as JSON."""
        return {
            "ID": self.id,
            "Name": self.name,
            "TaggedAddresses": self.tagged_addresses,
            "Weights": {"Warning": self.warning_weight},
            "EnableTagOverride": self.allows_tag_override,
            "CheckLabels": {
                check_id: {"Name": label.name, "Notes": label.notes, "Type": label.kind}
                for check_id, label in self.checks.items()
            },
        }
