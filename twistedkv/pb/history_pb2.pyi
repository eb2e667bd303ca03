# mypy: ignore-errors
from twistedkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TimesRequest(_message.Message):
    __slots__ = ("revisions", "seconds", "serializable")
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    SERIALIZABLE_FIELD_NUMBER: _ClassVar[int]
    revisions: _containers.RepeatedScalarFieldContainer[int]
    seconds: _containers.RepeatedScalarFieldContainer[int]
    serializable: bool
    def __init__(self, revisions: _Optional[_Iterable[int]] = ..., seconds: _Optional[_Iterable[int]] = ..., serializable: _Optional[bool] = ...) -> None: ...

class TimesResponse(_message.Message):
    __slots__ = ("header", "seconds", "revisions", "oldest_revision", "oldest_second")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    OLDEST_REVISION_FIELD_NUMBER: _ClassVar[int]
    OLDEST_SECOND_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    seconds: _containers.RepeatedScalarFieldContainer[int]
    revisions: _containers.RepeatedScalarFieldContainer[int]
    oldest_revision: int
    oldest_second: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., seconds: _Optional[_Iterable[int]] = ..., revisions: _Optional[_Iterable[int]] = ..., oldest_revision: _Optional[int] = ..., oldest_second: _Optional[int] = ...) -> None: ...

class AuthorsRequest(_message.Message):
    __slots__ = ("key", "revisions")
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    revisions: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, key: _Optional[bytes] = ..., revisions: _Optional[_Iterable[int]] = ...) -> None: ...

class AuthorsResponse(_message.Message):
    __slots__ = ("header", "authors")
    class AuthorsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    AUTHORS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    authors: _containers.ScalarMap[int, str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., authors: _Optional[_Mapping[int, str]] = ...) -> None: ...
