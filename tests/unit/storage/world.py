"""A store with a database, used as the server does, and the responses of a simple model to the same requests."""

from collections.abc import Callable

from tests.support.storage.kvmodel import Model
from tests.support.storage.requests import Request
from tests.support.storage.steps import TINY, answered
from twistedkv.errors import DuplicateKeyError, KVError
from twistedkv.pb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from twistedkv.scheduling.slices import SliceSize
from twistedkv.state.lease import Lessor, StoredLease
from twistedkv.state.operations import Transaction, check_txn, is_read_only
from twistedkv.state.responses import ApplyResult
from twistedkv.state.txn import RequestExecutor
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.mvcc.store import Store

LEASES = (7, 8)


class World:
    """A store with a database, used as the server does, with no cache for values and tiny chunks."""

    def __init__(self, size: SliceSize = TINY) -> None:
        self.backend = MemoryBackend()
        self.store = Store(KeyIndex(0, chunk_keys=4))
        self.store.slice = self.size = size
        self.lessor = Lessor(1, [StoredLease(each, 60) for each in LEASES])
        self.executor = RequestExecutor(self.store, self.lessor)

    def flush(self) -> None:
        """Write the batch to the database."""
        self.backend.write(self.store.take_batch())

    def compact_rows(self) -> None:
        """Delete the rows of a compaction, as the server does in the background."""
        self.flush()
        after, step = 0, 3
        while True:
            _, after = self.backend.compact(self.store.compacted, after, step)
            if not after:
                return

    def restart(self, limit_bytes: int = 0) -> None:
        """Load a new store from the database; lease attachments are kept."""
        self.flush()
        self.store = load(self.backend, limit_bytes, chunk_keys=4)
        self.store.slice = self.size
        self.store.index.limit_bytes = 0
        self.executor = RequestExecutor(self.store, self.lessor)

    def send(self, request: Request) -> ApplyResult:
        """Process a request, loading the data that it needs."""
        executor, store = self.executor, self.store
        match request:
            case RangeRequest():
                done = executor.range(request)
            case PutRequest():
                done = executor.put(request)
            case DeleteRangeRequest():
                done = executor.delete(request)
            case TxnRequest():
                txn = Transaction.of(request)
                done = executor.read_txn(txn) if is_read_only(txn) else executor.txn(txn)
            case CompactionRequest():
                store.compact(request.revision)
                done = ApplyResult(store.revision, b"")
        done = answered(done, store, self.backend)
        store.index.evict()
        return done


def answer_of(model: Model, request: Request) -> ApplyResult:
    """The model's response to a request."""
    match request:
        case RangeRequest():
            body = model.range(request).SerializeToString()
        case PutRequest():
            body = model.put(request).SerializeToString()
        case DeleteRangeRequest():
            body = model.delete(request).SerializeToString()
        case TxnRequest():
            body = model.txn(request).SerializeToString()
        case CompactionRequest():
            model.compact(request.revision)
            body = b""
    return ApplyResult(model.revision, body)


def outcome(ask: Callable[[Request], ApplyResult], request: Request) -> ApplyResult | type[KVError]:
    """The response, or the class of the error."""
    try:
        return ask(request)
    except KVError as error:
        return type(error)


def passes_check(request: TxnRequest) -> bool:
    """Whether the transaction gets as far as the store."""
    try:
        check_txn(Transaction.of(request), 128)
    except DuplicateKeyError:
        return False
    return True
