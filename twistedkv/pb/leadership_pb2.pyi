# mypy: ignore-errors
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class VoterReport(_message.Message):
    __slots__ = ("sent_seconds", "echo_seconds", "held_seconds", "round_trips", "can_lead", "sync_seconds", "move", "wait_seconds")
    SENT_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ECHO_SECONDS_FIELD_NUMBER: _ClassVar[int]
    HELD_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIPS_FIELD_NUMBER: _ClassVar[int]
    CAN_LEAD_FIELD_NUMBER: _ClassVar[int]
    SYNC_SECONDS_FIELD_NUMBER: _ClassVar[int]
    MOVE_FIELD_NUMBER: _ClassVar[int]
    WAIT_SECONDS_FIELD_NUMBER: _ClassVar[int]
    sent_seconds: float
    echo_seconds: float
    held_seconds: float
    round_trips: _containers.RepeatedCompositeFieldContainer[RoundTrip]
    can_lead: bool
    sync_seconds: float
    move: LeaderMove
    wait_seconds: float
    def __init__(self, sent_seconds: _Optional[float] = ..., echo_seconds: _Optional[float] = ..., held_seconds: _Optional[float] = ..., round_trips: _Optional[_Iterable[_Union[RoundTrip, _Mapping]]] = ..., can_lead: _Optional[bool] = ..., sync_seconds: _Optional[float] = ..., move: _Optional[_Union[LeaderMove, _Mapping]] = ..., wait_seconds: _Optional[float] = ...) -> None: ...

class RoundTrip(_message.Message):
    __slots__ = ("member", "seconds")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    member: int
    seconds: float
    def __init__(self, member: _Optional[int] = ..., seconds: _Optional[float] = ...) -> None: ...

class LeaderMove(_message.Message):
    __slots__ = ("term", "number", "source", "target", "is_manual", "backoff", "is_for_speed")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    IS_MANUAL_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_FIELD_NUMBER: _ClassVar[int]
    IS_FOR_SPEED_FIELD_NUMBER: _ClassVar[int]
    term: int
    number: int
    source: int
    target: int
    is_manual: bool
    backoff: int
    is_for_speed: bool
    def __init__(self, term: _Optional[int] = ..., number: _Optional[int] = ..., source: _Optional[int] = ..., target: _Optional[int] = ..., is_manual: _Optional[bool] = ..., backoff: _Optional[int] = ..., is_for_speed: _Optional[bool] = ...) -> None: ...
