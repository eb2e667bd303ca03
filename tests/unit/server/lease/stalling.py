"""Makes a member fall behind with applying its log."""

from tests.support.members.membercase import PlayedCase
from tests.support.members.station import HeldWorker
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.server.persistence import database


def stall_applying(case: PlayedCase) -> HeldWorker:
    """Fill the database's backlog, so that committed entries are not applied until the returned worker is released."""
    worker = case.station.slow_database()
    patch = case.patch(database, "BACKLOG_ROWS", 0)
    case.apply(put=PutRequest(key=b"backlog"))
    patch.restore()
    return worker
