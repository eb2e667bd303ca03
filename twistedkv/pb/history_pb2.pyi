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
    __slots__ = ("header", "authors", "messages")
    class AuthorsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    class MessagesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    AUTHORS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    authors: _containers.ScalarMap[int, str]
    messages: _containers.ScalarMap[int, str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., authors: _Optional[_Mapping[int, str]] = ..., messages: _Optional[_Mapping[int, str]] = ...) -> None: ...

class ChangesRequest(_message.Message):
    __slots__ = ("key", "range_end", "before", "position")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    before: int
    position: int
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., before: _Optional[int] = ..., position: _Optional[int] = ...) -> None: ...

class ChangesResponse(_message.Message):
    __slots__ = ("header", "revisions", "position", "compacted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    COMPACTED_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    revisions: _containers.RepeatedCompositeFieldContainer[ChangedRevision]
    position: int
    compacted: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., revisions: _Optional[_Iterable[_Union[ChangedRevision, _Mapping]]] = ..., position: _Optional[int] = ..., compacted: _Optional[int] = ...) -> None: ...

class ChangedRevision(_message.Message):
    __slots__ = ("revision", "second", "author", "message", "continues", "keys")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SECOND_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    CONTINUES_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    second: int
    author: str
    message: str
    continues: int
    keys: _containers.RepeatedCompositeFieldContainer[ChangedKey]
    def __init__(self, revision: _Optional[int] = ..., second: _Optional[int] = ..., author: _Optional[str] = ..., message: _Optional[str] = ..., continues: _Optional[int] = ..., keys: _Optional[_Iterable[_Union[ChangedKey, _Mapping]]] = ...) -> None: ...

class ChangedKey(_message.Message):
    __slots__ = ("key", "version")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    version: int
    def __init__(self, key: _Optional[bytes] = ..., version: _Optional[int] = ...) -> None: ...
