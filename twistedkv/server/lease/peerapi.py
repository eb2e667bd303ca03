"""Answers lease renewals and TTL queries that members of etcd post to the peer port.

Status codes and texts are etcd's (``server/lease/leasehttp/http.go``), because its members compare them. A member that
does not lead refuses both requests, because it does not know when leases expire.
"""

from collections.abc import Callable, Coroutine
from typing import Any, Final

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IReactorTime

from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.lease_pb2 import LeaseInternalRequest
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from twistedkv.protocols.http import MEASURED_BYTES, CompleteResponse, HeaderFields, error_text
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.lease.keys import LeaseKeys
from twistedkv.server.lease.peerclient import NOT_FOUND, PROTOBUF
from twistedkv.server.lease.primary import NotPrimaryError, PrimaryLessor
from twistedkv.server.peersite import PeerRequest

APPLY_TIMEOUT_S: Final = 1.0  # The longest wait for committed entries to be applied (etcd http.go, applyTimeout).
ENDED_TIMEOUT_S: Final = 10.0  # The longest wait for an expired lease to be revoked. The other member gives up earlier.

_PROTOBUF: Final = HeaderFields([(b"Content-Type", PROTOBUF.encode())])
_NO_MESSAGE: Final = error_text(400, "error unmarshalling request")
_BEHIND: Final = error_text(408, "waiting for node to catch up its applied index has timed out")
_UNKNOWN: Final = error_text(404, NOT_FOUND.decode())


class LeaseSite:
    """Handles POST requests to ``/leases`` and ``/leases/internal``."""

    def __init__(self, primary: PrimaryLessor, keys: LeaseKeys, reactor: IReactorTime, slicer: Slicer) -> None:
        self._primary = primary
        self._keys = keys
        self._reactor = reactor
        self._slicer = slicer

    def renew(self, request: PeerRequest) -> Deferred[CompleteResponse]:
        """Renew a lease: takes a LeaseKeepAliveRequest, returns a LeaseKeepAliveResponse without header."""
        return Deferred.fromCoroutine(_answer(self._renew, request.body))

    def time_to_live(self, request: PeerRequest) -> Deferred[CompleteResponse]:
        """Return a lease's remaining TTL: takes a LeaseInternalRequest, returns a LeaseInternalResponse."""
        return Deferred.fromCoroutine(_answer(self._time_to_live, request.body))

    async def _renew(self, body: bytes) -> list[bytes]:
        request = LeaseKeepAliveRequest.FromString(body)
        await self._in_time(self._primary.find(request.ID))
        renewal = Deferred.fromCoroutine(self._primary.renew(request.ID))
        ttl_s = await renewal.addTimeout(ENDED_TIMEOUT_S, self._reactor)
        return [LeaseKeepAliveResponse(ID=request.ID, TTL=ttl_s).SerializeToString()]

    async def _time_to_live(self, body: bytes) -> list[bytes]:
        internal = LeaseInternalRequest.FromString(body)
        if not internal.HasField("LeaseTimeToLiveRequest"):
            raise DecodeError("the request is empty")  # etcd 3.5 closes the connection instead.
        request = internal.LeaseTimeToLiveRequest
        remaining = await self._in_time(self._primary.look_up(request.ID))
        if request.keys:
            remaining = remaining._replace(keys=await self._keys.copy_existing(request.ID))
        return await self._slicer.run(remaining.encode_internal(self._slicer.size))

    def _in_time[T](self, waiting: Coroutine[Any, Any, T]) -> Deferred[T]:
        return Deferred.fromCoroutine(waiting).addTimeout(APPLY_TIMEOUT_S, self._reactor)


async def _answer(handle: Callable[[bytes], Coroutine[Any, Any, list[bytes]]], body: bytes) -> CompleteResponse:
    """Handle one request, and turn errors into responses."""
    try:
        parts = await handle(body)
    except DecodeError:
        return _NO_MESSAGE
    except LeaseNotFoundError:
        return _UNKNOWN
    except TimeoutError:
        return _BEHIND
    except (NotPrimaryError, KVError) as error:
        return error_text(400, str(error))
    if sum(map(len, parts)) <= MEASURED_BYTES:
        return CompleteResponse(200, _PROTOBUF, b"".join(parts))
    return CompleteResponse(200, _PROTOBUF, b"", parts=parts)
