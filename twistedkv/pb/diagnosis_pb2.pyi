# mypy: ignore-errors
from twistedkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class InspectRequest(_message.Message):
    __slots__ = ("skips_links",)
    SKIPS_LINKS_FIELD_NUMBER: _ClassVar[int]
    skips_links: bool
    def __init__(self, skips_links: _Optional[bool] = ...) -> None: ...

class InspectResponse(_message.Message):
    __slots__ = ("header", "links", "peer_urls", "key", "keys", "common_options", "election_timeout_ms", "has_remote_database", "has_remote_log", "oldest_transaction", "volume_bytes", "workload")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    COMMON_OPTIONS_FIELD_NUMBER: _ClassVar[int]
    ELECTION_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_REMOTE_DATABASE_FIELD_NUMBER: _ClassVar[int]
    HAS_REMOTE_LOG_FIELD_NUMBER: _ClassVar[int]
    OLDEST_TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    VOLUME_BYTES_FIELD_NUMBER: _ClassVar[int]
    WORKLOAD_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    links: _containers.RepeatedCompositeFieldContainer[Link]
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    key: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    common_options: _containers.RepeatedScalarFieldContainer[str]
    election_timeout_ms: int
    has_remote_database: bool
    has_remote_log: bool
    oldest_transaction: str
    volume_bytes: int
    workload: str
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., links: _Optional[_Iterable[_Union[Link, _Mapping]]] = ..., peer_urls: _Optional[_Iterable[str]] = ..., key: _Optional[str] = ..., keys: _Optional[_Iterable[str]] = ..., common_options: _Optional[_Iterable[str]] = ..., election_timeout_ms: _Optional[int] = ..., has_remote_database: _Optional[bool] = ..., has_remote_log: _Optional[bool] = ..., oldest_transaction: _Optional[str] = ..., volume_bytes: _Optional[int] = ..., workload: _Optional[str] = ...) -> None: ...

class Link(_message.Message):
    __slots__ = ("member", "url", "error", "round_trip_seconds")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    member: int
    url: str
    error: str
    round_trip_seconds: float
    def __init__(self, member: _Optional[int] = ..., url: _Optional[str] = ..., error: _Optional[str] = ..., round_trip_seconds: _Optional[float] = ...) -> None: ...

class RehearseRequest(_message.Message):
    __slots__ = ("patience_seconds",)
    PATIENCE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    patience_seconds: float
    def __init__(self, patience_seconds: _Optional[float] = ...) -> None: ...

class RehearseResponse(_message.Message):
    __slots__ = ("header", "place", "last", "age_seconds", "is_running")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    AGE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    IS_RUNNING_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    place: str
    last: BackupVerification
    age_seconds: float
    is_running: bool
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., place: _Optional[str] = ..., last: _Optional[_Union[BackupVerification, _Mapping]] = ..., age_seconds: _Optional[float] = ..., is_running: _Optional[bool] = ...) -> None: ...

class BackupVerification(_message.Message):
    __slots__ = ("outcome", "reason", "revision", "took_seconds")
    class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NOT_TESTED: _ClassVar[BackupVerification.Outcome]
        RESTORED: _ClassVar[BackupVerification.Outcome]
        FAILED: _ClassVar[BackupVerification.Outcome]
    NOT_TESTED: BackupVerification.Outcome
    RESTORED: BackupVerification.Outcome
    FAILED: BackupVerification.Outcome
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TOOK_SECONDS_FIELD_NUMBER: _ClassVar[int]
    outcome: BackupVerification.Outcome
    reason: str
    revision: int
    took_seconds: float
    def __init__(self, outcome: _Optional[_Union[BackupVerification.Outcome, str]] = ..., reason: _Optional[str] = ..., revision: _Optional[int] = ..., took_seconds: _Optional[float] = ...) -> None: ...
