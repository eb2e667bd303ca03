# mypy: ignore-errors
from twistedkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Stage(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STEADY: _ClassVar[Stage]
    TRUSTING: _ClassVar[Stage]
    CLIENTS: _ClassVar[Stage]
    SERVERS: _ClassVar[Stage]
STEADY: Stage
TRUSTING: Stage
CLIENTS: Stage
SERVERS: Stage

class Authority(_message.Message):
    __slots__ = ("certificates", "stage", "since", "finishes", "is_forced", "predecessors", "restarted")
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    FINISHES_FIELD_NUMBER: _ClassVar[int]
    IS_FORCED_FIELD_NUMBER: _ClassVar[int]
    PREDECESSORS_FIELD_NUMBER: _ClassVar[int]
    RESTARTED_FIELD_NUMBER: _ClassVar[int]
    certificates: _containers.RepeatedScalarFieldContainer[bytes]
    stage: Stage
    since: int
    finishes: bool
    is_forced: bool
    predecessors: _containers.RepeatedCompositeFieldContainer[Predecessor]
    restarted: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, certificates: _Optional[_Iterable[bytes]] = ..., stage: _Optional[_Union[Stage, str]] = ..., since: _Optional[int] = ..., finishes: _Optional[bool] = ..., is_forced: _Optional[bool] = ..., predecessors: _Optional[_Iterable[_Union[Predecessor, _Mapping]]] = ..., restarted: _Optional[_Iterable[str]] = ...) -> None: ...

class Predecessor(_message.Message):
    __slots__ = ("certificate", "cross_certificate")
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    CROSS_CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    certificate: bytes
    cross_certificate: bytes
    def __init__(self, certificate: _Optional[bytes] = ..., cross_certificate: _Optional[bytes] = ...) -> None: ...

class Issued(_message.Message):
    __slots__ = ("key", "name", "use", "issuer", "expires", "member", "is_revoked", "redeemed_by", "promotes", "access_ends")
    class Use(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        CLIENT: _ClassVar[Issued.Use]
        SERVER: _ClassVar[Issued.Use]
        PEER: _ClassVar[Issued.Use]
        USER_INVITATION: _ClassVar[Issued.Use]
        MEMBER_INVITATION: _ClassVar[Issued.Use]
    CLIENT: Issued.Use
    SERVER: Issued.Use
    PEER: Issued.Use
    USER_INVITATION: Issued.Use
    MEMBER_INVITATION: Issued.Use
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    USE_FIELD_NUMBER: _ClassVar[int]
    ISSUER_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    IS_REVOKED_FIELD_NUMBER: _ClassVar[int]
    REDEEMED_BY_FIELD_NUMBER: _ClassVar[int]
    PROMOTES_FIELD_NUMBER: _ClassVar[int]
    ACCESS_ENDS_FIELD_NUMBER: _ClassVar[int]
    key: str
    name: str
    use: Issued.Use
    issuer: str
    expires: int
    member: int
    is_revoked: bool
    redeemed_by: str
    promotes: bool
    access_ends: int
    def __init__(self, key: _Optional[str] = ..., name: _Optional[str] = ..., use: _Optional[_Union[Issued.Use, str]] = ..., issuer: _Optional[str] = ..., expires: _Optional[int] = ..., member: _Optional[int] = ..., is_revoked: _Optional[bool] = ..., redeemed_by: _Optional[str] = ..., promotes: _Optional[bool] = ..., access_ends: _Optional[int] = ...) -> None: ...

class Progress(_message.Message):
    __slots__ = ("member", "authority", "stage", "keys", "connected", "go_programs", "sends_cross_certificates")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    GO_PROGRAMS_FIELD_NUMBER: _ClassVar[int]
    SENDS_CROSS_CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    member: int
    authority: str
    stage: Stage
    keys: _containers.RepeatedScalarFieldContainer[str]
    connected: _containers.RepeatedScalarFieldContainer[str]
    go_programs: _containers.RepeatedScalarFieldContainer[str]
    sends_cross_certificates: bool
    def __init__(self, member: _Optional[int] = ..., authority: _Optional[str] = ..., stage: _Optional[_Union[Stage, str]] = ..., keys: _Optional[_Iterable[str]] = ..., connected: _Optional[_Iterable[str]] = ..., go_programs: _Optional[_Iterable[str]] = ..., sends_cross_certificates: _Optional[bool] = ...) -> None: ...

class Record(_message.Message):
    __slots__ = ("version", "authority", "issued", "progress", "is_deleted")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    ISSUED_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    IS_DELETED_FIELD_NUMBER: _ClassVar[int]
    version: int
    authority: Authority
    issued: Issued
    progress: Progress
    is_deleted: bool
    def __init__(self, version: _Optional[int] = ..., authority: _Optional[_Union[Authority, _Mapping]] = ..., issued: _Optional[_Union[Issued, _Mapping]] = ..., progress: _Optional[_Union[Progress, _Mapping]] = ..., is_deleted: _Optional[bool] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[Record]
    def __init__(self, records: _Optional[_Iterable[_Union[Record, _Mapping]]] = ...) -> None: ...

class InviteRequest(_message.Message):
    __slots__ = ("name", "is_member", "public_key", "allows_loopback", "promotes", "ttl")
    NAME_FIELD_NUMBER: _ClassVar[int]
    IS_MEMBER_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEY_FIELD_NUMBER: _ClassVar[int]
    ALLOWS_LOOPBACK_FIELD_NUMBER: _ClassVar[int]
    PROMOTES_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    name: str
    is_member: bool
    public_key: bytes
    allows_loopback: bool
    promotes: bool
    ttl: int
    def __init__(self, name: _Optional[str] = ..., is_member: _Optional[bool] = ..., public_key: _Optional[bytes] = ..., allows_loopback: _Optional[bool] = ..., promotes: _Optional[bool] = ..., ttl: _Optional[int] = ...) -> None: ...

class Invitation(_message.Message):
    __slots__ = ("name", "is_member", "endpoints", "pins", "certificate", "secret", "access_ends", "is_replica", "stays_learner", "member", "address", "proxies")
    NAME_FIELD_NUMBER: _ClassVar[int]
    IS_MEMBER_FIELD_NUMBER: _ClassVar[int]
    ENDPOINTS_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    ACCESS_ENDS_FIELD_NUMBER: _ClassVar[int]
    IS_REPLICA_FIELD_NUMBER: _ClassVar[int]
    STAYS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PROXIES_FIELD_NUMBER: _ClassVar[int]
    name: str
    is_member: bool
    endpoints: _containers.RepeatedScalarFieldContainer[str]
    pins: _containers.RepeatedScalarFieldContainer[bytes]
    certificate: bytes
    secret: bytes
    access_ends: int
    is_replica: bool
    stays_learner: bool
    member: int
    address: str
    proxies: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., is_member: _Optional[bool] = ..., endpoints: _Optional[_Iterable[str]] = ..., pins: _Optional[_Iterable[bytes]] = ..., certificate: _Optional[bytes] = ..., secret: _Optional[bytes] = ..., access_ends: _Optional[int] = ..., is_replica: _Optional[bool] = ..., stays_learner: _Optional[bool] = ..., member: _Optional[int] = ..., address: _Optional[str] = ..., proxies: _Optional[_Iterable[str]] = ...) -> None: ...

class InviteResponse(_message.Message):
    __slots__ = ("header", "invitation")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    INVITATION_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    invitation: Invitation
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., invitation: _Optional[_Union[Invitation, _Mapping]] = ...) -> None: ...

class RedeemRequest(_message.Message):
    __slots__ = ("requests", "hosts", "peer_urls", "member", "encryption_keys")
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    HOSTS_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    ENCRYPTION_KEYS_FIELD_NUMBER: _ClassVar[int]
    requests: _containers.RepeatedScalarFieldContainer[bytes]
    hosts: _containers.RepeatedScalarFieldContainer[str]
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    member: int
    encryption_keys: str
    def __init__(self, requests: _Optional[_Iterable[bytes]] = ..., hosts: _Optional[_Iterable[str]] = ..., peer_urls: _Optional[_Iterable[str]] = ..., member: _Optional[int] = ..., encryption_keys: _Optional[str] = ...) -> None: ...

class RedeemResponse(_message.Message):
    __slots__ = ("header", "certificates", "authorities", "client_urls", "peer_urls", "max_learners")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    AUTHORITIES_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    MAX_LEARNERS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    certificates: _containers.RepeatedScalarFieldContainer[bytes]
    authorities: bytes
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    max_learners: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., certificates: _Optional[_Iterable[bytes]] = ..., authorities: _Optional[bytes] = ..., client_urls: _Optional[_Iterable[str]] = ..., peer_urls: _Optional[_Iterable[str]] = ..., max_learners: _Optional[int] = ...) -> None: ...

class RenewRequest(_message.Message):
    __slots__ = ("is_forced",)
    IS_FORCED_FIELD_NUMBER: _ClassVar[int]
    is_forced: bool
    def __init__(self, is_forced: _Optional[bool] = ...) -> None: ...

class RenewResponse(_message.Message):
    __slots__ = ("header", "certificate", "authorities")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    AUTHORITIES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    certificate: bytes
    authorities: bytes
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., certificate: _Optional[bytes] = ..., authorities: _Optional[bytes] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RevokeRequest(_message.Message):
    __slots__ = ("name", "certificate")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    name: str
    certificate: bytes
    def __init__(self, name: _Optional[str] = ..., certificate: _Optional[bytes] = ...) -> None: ...

class RotateRequest(_message.Message):
    __slots__ = ("finishes", "is_forced", "are_restarted")
    FINISHES_FIELD_NUMBER: _ClassVar[int]
    IS_FORCED_FIELD_NUMBER: _ClassVar[int]
    ARE_RESTARTED_FIELD_NUMBER: _ClassVar[int]
    finishes: bool
    is_forced: bool
    are_restarted: bool
    def __init__(self, finishes: _Optional[bool] = ..., is_forced: _Optional[bool] = ..., are_restarted: _Optional[bool] = ...) -> None: ...

class AdoptRequest(_message.Message):
    __slots__ = ("private_key",)
    PRIVATE_KEY_FIELD_NUMBER: _ClassVar[int]
    private_key: bytes
    def __init__(self, private_key: _Optional[bytes] = ...) -> None: ...

class Confirmation(_message.Message):
    __slots__ = ("member", "outcome", "client_urls")
    class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NO_ANSWER: _ClassVar[Confirmation.Outcome]
        CONFIRMED: _ClassVar[Confirmation.Outcome]
        PORT_CLOSED: _ClassVar[Confirmation.Outcome]
        EARLIER_RELEASE: _ClassVar[Confirmation.Outcome]
        NOT_FOLLOWING: _ClassVar[Confirmation.Outcome]
    NO_ANSWER: Confirmation.Outcome
    CONFIRMED: Confirmation.Outcome
    PORT_CLOSED: Confirmation.Outcome
    EARLIER_RELEASE: Confirmation.Outcome
    NOT_FOLLOWING: Confirmation.Outcome
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    member: str
    outcome: Confirmation.Outcome
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, member: _Optional[str] = ..., outcome: _Optional[_Union[Confirmation.Outcome, str]] = ..., client_urls: _Optional[_Iterable[str]] = ...) -> None: ...

class RegisterResponse(_message.Message):
    __slots__ = ("header", "authority", "issued", "waiting_for", "outsiders", "notes", "confirmations")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    ISSUED_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    OUTSIDERS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    CONFIRMATIONS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    authority: Authority
    issued: _containers.RepeatedCompositeFieldContainer[Issued]
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    outsiders: _containers.RepeatedScalarFieldContainer[str]
    notes: _containers.RepeatedScalarFieldContainer[str]
    confirmations: _containers.RepeatedCompositeFieldContainer[Confirmation]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., authority: _Optional[_Union[Authority, _Mapping]] = ..., issued: _Optional[_Iterable[_Union[Issued, _Mapping]]] = ..., waiting_for: _Optional[_Iterable[str]] = ..., outsiders: _Optional[_Iterable[str]] = ..., notes: _Optional[_Iterable[str]] = ..., confirmations: _Optional[_Iterable[_Union[Confirmation, _Mapping]]] = ...) -> None: ...
