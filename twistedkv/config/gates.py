"""``--feature-gates``: etcd's way to turn single features on or off since 3.6.

Source: etcd ``server/features/etcd_features.go``.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from twisted.logger import Logger

from twistedkv.config.sources import ConfigError, RawSetting, nearest
from twistedkv.config.types import ValueType
from twistedkv.config.unused import UNUSED
from twistedkv.gocompat.forms import parse_bool

ALPHA: Final = "ALPHA"
BETA: Final = "BETA"


class FeatureGate(NamedTuple):
    """One of etcd's feature gates. It either sets an option, or has no effect."""

    stage: str  # The gate's stage in etcd 3.7.
    default: bool = False
    flag: str = ""  # The option that the gate sets.
    explanation: str = ""  # Why the gate has no effect.


def _no_effect(stage: str, reason: str, *, default: bool = False) -> FeatureGate:
    return FeatureGate(stage, default, explanation=f"has no effect: {reason}")


# Each of these gates sets all gates of its stage that are not set explicitly.
_GROUPS: Final = {ALPHA: "AllAlpha", BETA: "AllBeta"}
GATES: Final[Mapping[str, FeatureGate]] = {
    "AllAlpha": FeatureGate(ALPHA),
    "AllBeta": FeatureGate(BETA),
    "CompactHashCheck": FeatureGate(ALPHA, flag="experimental-compact-hash-check-enabled"),
    "FastLeaseKeepAlive": _no_effect(BETA, "renewing a lease never waits for the log", default=True),
    "InitialCorruptCheck": FeatureGate(ALPHA, flag="experimental-initial-corrupt-check"),
    "LeaseCheckpoint": FeatureGate(ALPHA, flag="experimental-enable-lease-checkpoint"),
    "LeaseCheckpointPersist": FeatureGate(ALPHA, explanation=UNUSED["enable-lease-checkpoint-persist"].help),
    "PriorityRequest": _no_effect(ALPHA, "no kind of request is preferred to others"),
    "SetMemberLocalAddr": _no_effect(ALPHA, "the system chooses the source address of connections to other members"),
    "StopGRPCServiceOnDefrag": FeatureGate(ALPHA, explanation=UNUSED["stop-grpc-service-on-defrag"].help),
    "TxnModeWriteWithSharedBuffer": FeatureGate(
        BETA, True, explanation=UNUSED["txn-mode-write-with-shared-buffer"].help
    ),
}

_log = Logger()


def parse_gates(text: str) -> dict[str, bool]:
    """Parse ``A=true,B=false``."""
    gates = {}
    for part in filter(None, map(str.strip, text.split(","))):
        name, _, value = (text.strip() for text in part.partition("="))
        if name not in GATES:
            raise ValueError(f"unknown feature gate {name!r}{nearest(GATES, name, '')}")
        try:
            gates[name] = parse_bool(value)
        except ValueError as error:
            raise ValueError(f"{name} must be true or false") from error
    return gates


FEATURE_GATES: Final = ValueType("NAME=true|false,...", "feature gates such as InitialCorruptCheck=true", parse_gates)


def open_gates(given: Mapping[str, bool], source: str, settings: Mapping[str, RawSetting]) -> dict[str, RawSetting]:
    """Add the options that feature gates set to ``settings``.

    Args:
        given: the gates that are set.
        source: where the gates are set, for messages.

    Raises:
        ConfigError: the option of a gate is also set itself.
    """
    opened = dict(settings)
    for name, gate in GATES.items():
        enabled = given.get(name, given.get(_GROUPS[gate.stage]))
        if gate.flag and enabled is not None:
            if gate.flag in settings:
                both = f"{settings[gate.flag].source} and {name} in {source}"
                raise ConfigError(f"{both} are the same option: set only one of them")
            opened[gate.flag] = RawSetting(str(enabled).lower(), f"{name} in {source}")
        elif gate.explanation and given.get(name, gate.default) != gate.default:
            _log.warn("{gate} in {source} {explanation}", gate=name, source=source, explanation=gate.explanation)
    return opened


def gate_states(given: Mapping[str, bool], options: Mapping[str, Any]) -> dict[str, bool]:
    """Whether each gate is on. Setting a gate that has no effect does not change its state.

    Args:
        given: the gates that are set.
        options: the values of all options, by flag.
    """
    groups = {name: given.get(name, False) for name in _GROUPS.values()}
    return {name: groups.get(name, options.get(gate.flag, gate.default)) for name, gate in GATES.items()}
