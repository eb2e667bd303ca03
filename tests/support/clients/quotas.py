"""Sets and lists the quotas of a running server."""

from typing import Any

from google.protobuf.message import Message

from tests.support.clients.v3 import CallResult, GrpcioClient
from twistedkv.pb.methods import LIST_QUOTAS, SET_QUOTA, Method
from twistedkv.pb.quotas_pb2 import ListQuotasRequest, Quota, SetQuotaRequest


def set_quota(client: GrpcioClient, **quota: Any) -> CallResult:
    """Call Quotas.Set with these fields of a quota."""
    return _call(client, SET_QUOTA, SetQuotaRequest(quota=Quota(**quota)))


def list_quotas(client: GrpcioClient) -> CallResult:
    """Call Quotas.List."""
    return _call(client, LIST_QUOTAS, ListQuotasRequest())


def use_of(client: GrpcioClient, prefix: bytes) -> tuple[int, int]:
    """The keys and the bytes that a member counts for the quota of a prefix."""
    listed = list_quotas(client)
    assert listed.message is not None, listed.text
    (use,) = (each.use for each in listed.message.quotas if each.quota.prefix == prefix)
    return use.keys, use.size_bytes


def _call(client: GrpcioClient, method: Method, request: Message) -> CallResult:
    code, text, answer = client.call_raw(method.path, request.SerializeToString())
    return CallResult(code, text, None if answer is None else method.response.FromString(answer))
