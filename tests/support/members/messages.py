"""Reads the messages that a member in memory has stored."""

from tests.support.members.services import ServingMember
from twistedkv.pb.history_pb2 import ChangesRequest


def stored_messages(member: ServingMember) -> list[str]:
    """The message of each revision, oldest first."""
    response = member.answer("Changes", ChangesRequest(key=b"\0", range_end=b"\0"))
    return [each.message for each in reversed(response.revisions)]
