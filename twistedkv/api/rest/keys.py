"""GET, PUT and DELETE of a single key. Its entity tag is its ``mod_revision``."""

from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import quote

from twistedkv.api.rest.conditions import ABSENT, ANY, NO_CONDITIONS, Preconditions, etag, precondition_failed
from twistedkv.api.rest.documents import lease_text
from twistedkv.api.rest.exchange import Representation, RestExchange
from twistedkv.api.rest.leases import KeyLeases
from twistedkv.api.rest.problems import ProblemError, ProblemKind, quoted
from twistedkv.api.rest.requests import KEYS_PATH, MAX_REVISION, RestRequest
from twistedkv.api.rest.revisions import RevisionResolver
from twistedkv.errors import Code, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import DELETE_RANGE, PUT, RANGE, TXN
from twistedkv.pb.rpc_pb2 import Compare
from twistedkv.protocols.http import CompleteResponse, HeaderFields
from twistedkv.storage.backend import main_of
from twistedkv.storage.mvcc.chunks import CREATE_REVISION, LEASE, REVISION
from twistedkv.storage.mvcc.store import Store

_TEXT: Final = b"Content-Type: text/plain; charset=utf-8\r\n"
_BYTES: Final = b"Content-Type: application/octet-stream\r\n"
_READ: Final = b'ETag: "%d"\r\nKV-Revision: %d\r\nKV-Mod-Revision: %d\r\nKV-Create-Revision: %d\r\nKV-Version: %d\r\n'
_WRITTEN: Final = b'ETag: "%d"\r\nKV-Revision: %d\r\n'
# At most this much of a key is put into a suggested path. The error message shortens it further.
_SHOWN_BYTES: Final = 100


class _Outcome(NamedTuple):
    """The result of a change with conditions."""

    succeeded: bool
    before: KeyValue  # The pair before the change, without its value. It is empty if the key did not exist.
    revision: int

    def check(self) -> None:
        """Raise a ProblemError if the conditions did not hold."""
        if not self.succeeded:
            raise precondition_failed(_tag_of(self.before))


@dataclass(frozen=True, kw_only=True, slots=True)
class KeyHandler:
    """Answers the requests for keys."""

    store: Store
    leases: KeyLeases
    resolver: RevisionResolver

    # --- GET ---------------------------------------------------------------------------------------

    def current_tag(self, request: RestRequest) -> str:
        """The key's entity tag on this member now."""
        return str(main_of(self.store.index.number(request.name, REVISION)))

    async def read(self, exchange: RestExchange, request: RestRequest) -> Representation:
        """Read the value of a key. The response is 304 if the client already has it, and 404 if there is none."""
        key, conditions, revision = request.name, request.conditions, request.revision
        if request.moment:
            await exchange.catch_up(request)
            revision = await self.resolver.revision(exchange, request)
        response = await exchange.ask(RANGE, pb.RangeRequest(key=key, revision=revision))
        revision = revision or response.header.revision
        pairs = response.kvs
        if not pairs:
            fields = [etag(ABSENT), (b"KV-Revision", b"%d" % revision)]
            if request.wait_s and conditions.is_unchanged(ABSENT):
                return Representation(ABSENT, CompleteResponse(304, HeaderFields(fields), b""))
            if request.is_past:
                detail = f"The key {quoted(key)} did not exist at revision {revision}.{_slash_advice(key)}"
                return Representation(ABSENT, ProblemError(ProblemKind.NOT_FOUND, detail, fields).response())
            return Representation(ABSENT, _not_found(key, fields).response())
        pair = pairs[0]
        modified = pair.mod_revision
        tag = str(modified)
        is_known = False
        if conditions is not NO_CONDITIONS:
            conditions.check_match(tag)
            is_known = conditions.is_known(tag)
        block = _READ % (modified, revision, modified, pair.create_revision, pair.version)
        # Only the leader knows the remaining TTL. Thousands of long polls that are about to wait must not each ask it.
        if pair.lease and not request.is_past and not (is_known and request.wait_s):
            block += _lease_fields(pair.lease, await self.leases.remaining_s(exchange, pair.lease))
        if is_known:
            return Representation(tag, CompleteResponse(304, HeaderFields.of(block), b""))
        value = pair.value
        return Representation(
            tag, CompleteResponse(200, HeaderFields.of(block + (_TEXT if _is_text(value) else _BYTES)), value)
        )

    # --- PUT and DELETE ----------------------------------------------------------------------------

    async def put(self, exchange: RestExchange, request: RestRequest, value: bytes) -> CompleteResponse:
        """Write a key. Without conditions and TTL, that needs no permission to read."""
        key = request.name
        if request.ttl_s:
            return await self._put_expiring(exchange, request, value)
        if request.conditions is NO_CONDITIONS:
            old_lease = self._lease_of(key)
            put = pb.PutRequest(key=key, value=value, message=request.message)
            revision = (await exchange.ask(PUT, put)).header.revision
            is_new = self.store.index.number(key, CREATE_REVISION) == revision
        else:
            outcome = await self._change(
                exchange, request, pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
            )
            outcome.check()
            old_lease, revision, is_new = outcome.before.lease, outcome.revision, not outcome.before.version
        if old_lease:
            await self.leases.release(exchange, key, old_lease)
        return CompleteResponse(201 if is_new else 200, HeaderFields.of(_WRITTEN % (revision, revision)), b"")

    async def delete(self, exchange: RestExchange, request: RestRequest) -> CompleteResponse:
        """Delete a key."""
        key = request.name
        if request.conditions is NO_CONDITIONS:
            old_lease = self._lease_of(key)
            response = await exchange.ask(DELETE_RANGE, pb.DeleteRangeRequest(key=key, message=request.message))
            revision, has_existed = response.header.revision, bool(response.deleted)
        else:
            delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
            outcome = await self._change(exchange, request, delete)
            outcome.check()
            old_lease, revision, has_existed = outcome.before.lease, outcome.revision, bool(outcome.before.version)
        if old_lease:
            await self.leases.release(exchange, key, old_lease)
        fields = [(b"KV-Revision", b"%d" % revision)]
        if not has_existed:
            raise _not_found(key, fields)
        return CompleteResponse(204, HeaderFields(fields), b"")

    async def _put_expiring(self, exchange: RestExchange, request: RestRequest, value: bytes) -> CompleteResponse:
        """Write a key with a TTL.

        If the key already has its own lease with this TTL, that lease is renewed, and an unchanged value is not
        written.
        """
        key, ttl_s, leases = request.name, request.ttl_s, self.leases
        # Like a keepalive, a heartbeat is never refused by its user's rate limit, because the key would expire.
        may_be_heartbeat = leases.is_own(key, self._lease_of(key))
        current, revision = await self._current(exchange, key, is_free=may_be_heartbeat)
        # Check early, so that clients that wait for a lock write nothing.
        request.conditions.check_change(_tag_of(current))
        if await leases.renew(exchange, key, current.lease, ttl_s):
            if current.value == value:
                return self._expiring(200, current.mod_revision, revision, current.lease, ttl_s)
            put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=current.lease))
            has_that_lease = Compare(key=key, target=Compare.LEASE, result=Compare.EQUAL, lease=current.lease)
            outcome = await self._change(exchange, request, put, has_that_lease)
            if outcome.succeeded:
                return self._expiring(200, outcome.revision, outcome.revision, current.lease, ttl_s)
        return await self._put_with_new_lease(exchange, request, value)

    async def _put_with_new_lease(self, exchange: RestExchange, request: RestRequest, value: bytes) -> CompleteResponse:
        key, leases = request.name, self.leases
        lease_id = await leases.grant(exchange, key, request.ttl_s)
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease_id))
        try:
            outcome = await self._change(exchange, request, put)
            outcome.check()
        except (KVError, ProblemError) as error:
            may_be_written = isinstance(error, KVError) and error.code is Code.UNAVAILABLE
            if not may_be_written:
                await leases.release(exchange, key, lease_id)
            raise
        await leases.release(exchange, key, outcome.before.lease)
        status = 200 if outcome.before.version else 201
        return self._expiring(status, outcome.revision, outcome.revision, lease_id, request.ttl_s)

    def _expiring(self, status: int, mod_revision: int, revision: int, lease_id: int, ttl_s: int) -> CompleteResponse:
        block = _WRITTEN % (mod_revision, revision) + _lease_fields(lease_id, self.leases.granted_s(ttl_s))
        return CompleteResponse(status, HeaderFields.of(block), b"")

    async def _change(
        self, exchange: RestExchange, request: RestRequest, change: pb.RequestOp, *more: Compare
    ) -> _Outcome:
        """Make a change if the request's conditions and ``more`` hold."""
        key, conditions = request.name, request.conditions
        if conditions.match is not None and not _is_one_compare(conditions.match):
            # A transaction has no "or", so find out which of the tags is meant.
            tag = _tag_of((await self._current(exchange, key))[0])
            conditions.check_match(tag)
            conditions = conditions._replace(match=(tag,))
        before = pb.RequestOp(request_range=pb.RangeRequest(key=key, keys_only=True))
        txn = pb.TxnRequest(compare=[*_compares(key, conditions), *more], success=[before, change], failure=[before])
        txn.message = request.message
        response = await exchange.ask(TXN, txn)
        return _Outcome(response.succeeded, _pair_of(response.responses[0].response_range), response.header.revision)

    async def _current(self, exchange: RestExchange, key: bytes, *, is_free: bool = False) -> tuple[KeyValue, int]:
        """The key's pair, which is empty if it does not exist, and the store's revision."""
        response = await exchange.ask(RANGE, pb.RangeRequest(key=key), is_free=is_free)
        return _pair_of(response), response.header.revision

    def _lease_of(self, key: bytes) -> int:
        """The ID of the key's lease as far as this member knows.

        If the member is behind, the only effect is that an unused lease is not revoked, and expires a little later.
        """
        return self.store.index.number(key, LEASE) if len(self.leases.lessor) > 0 else 0


def _compares(key: bytes, conditions: Preconditions) -> list[Compare]:
    """Translate the conditions into comparisons. ``If-Match`` must be ``*``, one revision, or :data:`ABSENT`."""
    compares = []
    if conditions.match is not None:
        if ANY in conditions.match:
            compares.append(Compare(key=key, target=Compare.MOD, result=Compare.GREATER, mod_revision=0))
        else:
            revision = int(conditions.match[0])
            compares.append(Compare(key=key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=revision))
    for tag in conditions.none_match or ():
        if tag == ANY:
            compares.append(Compare(key=key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=0))
        elif _is_revision(tag):
            compares.append(Compare(key=key, target=Compare.MOD, result=Compare.NOT_EQUAL, mod_revision=int(tag)))
    return compares


def _is_one_compare(match: tuple[str, ...]) -> bool:
    """Whether :func:`_compares` can express these tags of ``If-Match``."""
    return len(match) == 1 and (match[0] in (ANY, ABSENT) or _is_revision(match[0]))


def _is_revision(tag: str) -> bool:
    """Whether a key can have this tag."""
    is_number = tag.isascii() and tag.isdecimal() and len(tag) <= len(str(MAX_REVISION))
    return is_number and not tag.startswith("0") and int(tag) <= MAX_REVISION


def _pair_of(response: pb.RangeResponse) -> KeyValue:
    return response.kvs[0] if response.kvs else KeyValue()


def _tag_of(pair: KeyValue) -> str:
    return str(pair.mod_revision)


def _lease_fields(lease_id: int, ttl_s: int) -> bytes:
    return b"KV-TTL: %d\r\nKV-Lease: %b\r\n" % (ttl_s, lease_text(lease_id).encode())


def _not_found(key: bytes, fields: list[tuple[bytes, bytes]]) -> ProblemError:
    detail = f"The key {quoted(key)} does not exist.{_slash_advice(key)} For a directory, end the path with a slash."
    return ProblemError(ProblemKind.NOT_FOUND, detail, fields)


def _slash_advice(key: bytes) -> str:
    """A hint for an error message: how to address the key if its name really begins with a slash.

    The hint does not reveal whether that key exists, because long polls of different users share a response.
    """
    if key.startswith(b"/"):
        return ""
    return f" If its name begins with a slash, the path is {quoted(f'{KEYS_PATH}//{quote(key[:_SHOWN_BYTES])}')}."


def _is_text(value: bytes) -> bool:
    if value.isascii():
        return True
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True
