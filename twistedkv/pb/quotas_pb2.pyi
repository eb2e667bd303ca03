# mypy: ignore-errors
from twistedkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Quota(_message.Message):
    __slots__ = ("prefix", "user", "every_user", "warn", "size_bytes", "keys", "writes", "reads", "watches", "leases")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    EVERY_USER_FIELD_NUMBER: _ClassVar[int]
    WARN_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    user: str
    every_user: bool
    warn: bool
    size_bytes: int
    keys: int
    writes: int
    reads: int
    watches: int
    leases: int
    def __init__(self, prefix: _Optional[bytes] = ..., user: _Optional[str] = ..., every_user: _Optional[bool] = ..., warn: _Optional[bool] = ..., size_bytes: _Optional[int] = ..., keys: _Optional[int] = ..., writes: _Optional[int] = ..., reads: _Optional[int] = ..., watches: _Optional[int] = ..., leases: _Optional[int] = ...) -> None: ...

class SetQuotaRequest(_message.Message):
    __slots__ = ("quota", "lifted")
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    LIFTED_FIELD_NUMBER: _ClassVar[int]
    quota: Quota
    lifted: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, quota: _Optional[_Union[Quota, _Mapping]] = ..., lifted: _Optional[_Iterable[str]] = ...) -> None: ...

class SetQuotaResponse(_message.Message):
    __slots__ = ("header", "changed", "notes")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    changed: QuotaUse
    notes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., changed: _Optional[_Union[QuotaUse, _Mapping]] = ..., notes: _Optional[_Iterable[str]] = ...) -> None: ...

class Use(_message.Message):
    __slots__ = ("size_bytes", "keys", "writes", "reads", "watches", "leases", "refused", "warned")
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    WARNED_FIELD_NUMBER: _ClassVar[int]
    size_bytes: int
    keys: int
    writes: float
    reads: float
    watches: int
    leases: int
    refused: int
    warned: int
    def __init__(self, size_bytes: _Optional[int] = ..., keys: _Optional[int] = ..., writes: _Optional[float] = ..., reads: _Optional[float] = ..., watches: _Optional[int] = ..., leases: _Optional[int] = ..., refused: _Optional[int] = ..., warned: _Optional[int] = ...) -> None: ...

class QuotaUse(_message.Message):
    __slots__ = ("quota", "use")
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    USE_FIELD_NUMBER: _ClassVar[int]
    quota: Quota
    use: Use
    def __init__(self, quota: _Optional[_Union[Quota, _Mapping]] = ..., use: _Optional[_Union[Use, _Mapping]] = ...) -> None: ...

class UserUse(_message.Message):
    __slots__ = ("limits", "use")
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    USE_FIELD_NUMBER: _ClassVar[int]
    limits: Quota
    use: Use
    def __init__(self, limits: _Optional[_Union[Quota, _Mapping]] = ..., use: _Optional[_Union[Use, _Mapping]] = ...) -> None: ...

class ListQuotasRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListQuotasResponse(_message.Message):
    __slots__ = ("header", "quotas", "users", "notes")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    quotas: _containers.RepeatedCompositeFieldContainer[QuotaUse]
    users: _containers.RepeatedCompositeFieldContainer[UserUse]
    notes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., quotas: _Optional[_Iterable[_Union[QuotaUse, _Mapping]]] = ..., users: _Optional[_Iterable[_Union[UserUse, _Mapping]]] = ..., notes: _Optional[_Iterable[str]] = ...) -> None: ...
