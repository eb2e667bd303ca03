"""Flags of etcd 3.5 to 3.7 that have no effect here, each with the reason.

They are accepted, so that a member starts with etcd's command line, and setting one logs the reason. The few that
decide which cluster a member joins are rejected instead.
"""

from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Any, Final

from twistedkv.config import types
from twistedkv.config.sources import Option, Options

_NO_BBOLT: Final = "the keys are not stored in bbolt"
_NO_PROXY: Final = "there is no proxy for the v2 API"
_NO_TRACING: Final = "there is no tracing; --metrics=extensive measures each kind of request"
_SLOW_REQUESTS: Final = "slow requests are not logged; the metric etcd_server_slow_apply_total counts them"


def _unused(
    reason: str, *flags: str, kind: types.ValueType[Any] = types.TEXT, was_experimental: bool = False
) -> Iterator[Option]:
    """Declare flags that have no effect. Setting a boolean flag to false causes no warning."""
    default = "false" if kind is types.BOOL else ""
    for flag in flags:
        alias = f"experimental-{flag}" if was_experimental else ""
        yield Option("", flag, kind, f"has no effect: {reason}", default, alias=alias)


def _only(value: str, expected: str, flag: str) -> Iterator[Option]:
    """A flag that must have this value, or be empty."""
    written = {value, "false"} if value == "off" else {value}  # In YAML, off without quotes is a boolean.

    def parse(text: str) -> str:
        if text not in written:
            raise ValueError
        return value

    yield Option("", flag, types.ValueType("TEXT", expected, parse), f"takes only {expected}", value)


_experimental = partial(_unused, was_experimental=True)

_TABLE: Final = (
    _unused(_NO_BBOLT, "backend-bbolt-freelist-type", "backend-batch-interval", "backend-batch-limit"),
    _experimental(_NO_BBOLT, "bootstrap-defrag-threshold-megabytes"),
    _experimental(_NO_BBOLT, "txn-mode-write-with-shared-buffer", kind=types.BOOL),
    _experimental("requests are served during defragmentation", "stop-grpc-service-on-defrag", kind=types.BOOL),
    _experimental("compaction never delays requests", "compaction-batch-limit", "compaction-sleep-interval"),
    _unused("old files are deleted when they are no longer needed", "max-snapshots", "max-wals"),
    _experimental("disable swap instead", "memory-mlock", kind=types.BOOL),
    _unused("connections between members have fixed timeouts", "raft-read-timeout", "raft-write-timeout"),
    _unused("addresses can always be reused immediately", "socket-reuse-address", kind=types.BOOL),
    _experimental("lease checkpoints are always persisted", "enable-lease-checkpoint-persist", kind=types.BOOL),
    _experimental("the leader always checks every 5 s", "downgrade-check-time"),
    _unused("OpenSSL chooses the curves", "listen-curve-preferences"),  # This is a key of etcd after 3.7.
    _unused("the JSON gateway needs no certificate", "client-cert-file", "client-key-file"),
    _unused("the v2 API is available, and has its own keys", "v2-deprecation", "experimental-enable-v2v3"),
    _unused("pprof is for Go; use a profiler for Python, such as py-spy", "enable-pprof", kind=types.BOOL),
    _experimental(_SLOW_REQUESTS, "warning-apply-duration", "warning-unary-request-duration"),
    _experimental(_NO_TRACING, "enable-distributed-tracing", kind=types.BOOL),
    _experimental(_NO_TRACING, "distributed-tracing-address", "distributed-tracing-service-name"),
    _experimental(_NO_TRACING, "distributed-tracing-instance-id", "distributed-tracing-sampling-rate"),
    _only("zap", "zap; the format is set by --log-format", "logger"),
    _only("off", f"off, because {_NO_PROXY}", "proxy"),
    _unused(_NO_PROXY, "proxy-failure-wait", "proxy-refresh-interval", "proxy-dial-timeout"),
    _unused(_NO_PROXY, "proxy-write-timeout", "proxy-read-timeout"),
    _only("", "an empty value, because that service is gone: use --discovery-token or --initial-cluster", "discovery"),
    _unused("it belongs to --discovery", "discovery-fallback", "discovery-proxy"),
)

UNUSED: Final[Options] = {option.flag: option for option in chain.from_iterable(_TABLE)}
