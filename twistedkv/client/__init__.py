"""The client library: :class:`Client` for programs, and the modules that it and ``twistedkvctl`` are built on."""

import typing as _typing  # The aliases begin with an underscore, so that editors do not suggest them.
from importlib import import_module as _import_module

if _typing.TYPE_CHECKING:  # The "as" tells type checkers that a name is public.
    from twistedkv.client.awaitable import AwaitableDeferred as AwaitableDeferred
    from twistedkv.client.awaitable import Iteration as Iteration
    from twistedkv.client.blocking.catalog import BlockingCatalog as BlockingCatalog
    from twistedkv.client.blocking.client import BlockingClient as BlockingClient
    from twistedkv.client.blocking.settings import BlockingSettingsMirror as BlockingSettingsMirror
    from twistedkv.client.blocking.wrappers import BlockingChanges as BlockingChanges
    from twistedkv.client.blocking.wrappers import BlockingDecodedMirror as BlockingDecodedMirror
    from twistedkv.client.blocking.wrappers import BlockingElection as BlockingElection
    from twistedkv.client.blocking.wrappers import BlockingLeading as BlockingLeading
    from twistedkv.client.blocking.wrappers import BlockingLease as BlockingLease
    from twistedkv.client.blocking.wrappers import BlockingLock as BlockingLock
    from twistedkv.client.blocking.wrappers import BlockingMirror as BlockingMirror
    from twistedkv.client.blocking.wrappers import BlockingRegistration as BlockingRegistration
    from twistedkv.client.client import Client as Client
    from twistedkv.client.client import Pairs as Pairs
    from twistedkv.client.concurrency.decoded import DecodedMirror as DecodedMirror
    from twistedkv.client.concurrency.election import Election as Election
    from twistedkv.client.concurrency.election import NobodyElectedError as NobodyElectedError
    from twistedkv.client.concurrency.election import NotElectedError as NotElectedError
    from twistedkv.client.concurrency.leading import Leading as Leading
    from twistedkv.client.concurrency.lease import Lease as Lease
    from twistedkv.client.concurrency.lock import Lock as Lock
    from twistedkv.client.concurrency.lock import LockLostError as LockLostError
    from twistedkv.client.concurrency.mirror import Mirror as Mirror
    from twistedkv.client.config.options import SetupError as SetupError
    from twistedkv.client.discovery.catalog import Catalog as Catalog
    from twistedkv.client.discovery.checks import Check as Check
    from twistedkv.client.discovery.instances import Instance as Instance
    from twistedkv.client.discovery.instances import instances_in as instances_in
    from twistedkv.client.discovery.registration import Registration as Registration
    from twistedkv.client.discovery.statuses import CheckResult as CheckResult
    from twistedkv.client.discovery.statuses import State as State
    from twistedkv.client.discovery.statuses import Status as Status
    from twistedkv.client.kv.changes import Change as Change
    from twistedkv.client.kv.changes import Changes as Changes
    from twistedkv.client.kv.rangereader import RangeReader as RangeReader
    from twistedkv.client.kv.times import NoTimesError as NoTimesError
    from twistedkv.client.kv.times import TooEarlyError as TooEarlyError
    from twistedkv.client.kv.txn import Field as Field
    from twistedkv.client.kv.txn import GrantedLease as GrantedLease
    from twistedkv.client.kv.txn import Key as Key
    from twistedkv.client.kv.txn import Outcome as Outcome
    from twistedkv.client.kv.values import ContentionError as ContentionError
    from twistedkv.client.settings.mirror import SettingsMirror as SettingsMirror
    from twistedkv.client.settings.schema import load_settings as load_settings
    from twistedkv.client.settings.tree import InvalidSettingsError as InvalidSettingsError
    from twistedkv.client.transport.endpoints import ConnectError as ConnectError
    from twistedkv.client.transport.http import http_agent as http_agent
    from twistedkv.errors import Code as Code
    from twistedkv.errors import CompactedError as CompactedError
    from twistedkv.errors import KVError as KVError
    from twistedkv.errors import PermissionDeniedError as PermissionDeniedError
    from twistedkv.errors import QuotaExceededError as QuotaExceededError
    from twistedkv.errors import RateLimitedError as RateLimitedError
    from twistedkv.pb.kv_pb2 import KeyValue as KeyValue
    from twistedkv.pb.rpc_pb2 import Compare as Compare
    from twistedkv.pb.rpc_pb2 import RequestOp as RequestOp

_MODULES = {
    "client.awaitable": ["AwaitableDeferred", "Iteration"],
    "client.blocking.catalog": ["BlockingCatalog"],
    "client.blocking.client": ["BlockingClient"],
    "client.blocking.settings": ["BlockingSettingsMirror"],
    "client.blocking.wrappers": [
        "BlockingChanges",
        "BlockingDecodedMirror",
        "BlockingElection",
        "BlockingLeading",
        "BlockingLease",
        "BlockingLock",
        "BlockingMirror",
        "BlockingRegistration",
    ],
    "client.client": ["Client", "Pairs"],
    "client.discovery.checks": ["Check"],
    "client.concurrency.decoded": ["DecodedMirror"],
    "client.concurrency.election": ["Election", "NobodyElectedError", "NotElectedError"],
    "client.concurrency.leading": ["Leading"],
    "client.concurrency.lease": ["Lease"],
    "client.concurrency.lock": ["Lock", "LockLostError"],
    "client.concurrency.mirror": ["Mirror"],
    "client.discovery.registration": ["Registration"],
    "client.discovery.catalog": ["Catalog"],
    "client.config.options": ["SetupError"],
    "client.kv.changes": ["Change", "Changes"],
    "client.discovery.instances": ["Instance", "instances_in"],
    "client.kv.rangereader": ["RangeReader"],
    "client.discovery.statuses": ["CheckResult", "State", "Status"],
    "client.kv.times": ["NoTimesError", "TooEarlyError"],
    "client.kv.txn": ["Field", "GrantedLease", "Key", "Outcome"],
    "client.kv.values": ["ContentionError"],
    "client.settings.mirror": ["SettingsMirror"],
    "client.settings.schema": ["load_settings"],
    "client.settings.tree": ["InvalidSettingsError"],
    "client.transport.endpoints": ["ConnectError"],
    "client.transport.http": ["http_agent"],
    "errors": ["Code", "CompactedError", "KVError", "PermissionDeniedError", "QuotaExceededError", "RateLimitedError"],
    "pb.kv_pb2": ["KeyValue"],
    "pb.rpc_pb2": ["Compare", "RequestOp"],
}
_NAMES = [name for names in _MODULES.values() for name in names]

if not _typing.TYPE_CHECKING:  # Type checkers only understand a literal list.
    __all__ = list(_NAMES)


def __getattr__(name: str) -> object:
    """Import a public name when it is first used: ``twistedkvctl`` starts faster without them."""
    for module, names in _MODULES.items():
        if name in names:
            return getattr(_import_module(f"twistedkv.{module}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return _NAMES
