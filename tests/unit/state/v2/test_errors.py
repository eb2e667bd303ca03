"""Errors of the v2 API: codes, texts and HTTP statuses."""

import pickle

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.state.v2.errors import V2Code, V2Error

# number, text, status; etcd server/etcdserver/api/v2error/error.go
TABLE = """
100 404 Key not found
101 412 Compare failed
102 403 Not a file
104 400 Not a directory
105 412 Key already exists
107 400 Root is read only
108 403 Directory not empty
110 401 The request requires user authentication
201 400 PrevValue is Required in POST form
202 400 The given TTL in POST form is not a number
203 400 The given index in POST form is not a number
209 400 Invalid field
210 400 Invalid POST form
211 400 Value provided on refresh
212 400 A TTL must be provided on refresh
300 500 Raft Internal Error
401 400 The event in requested index is outdated and cleared
"""


class V2ErrorTests(SynchronousTestCase):
    """The content of an error."""

    def test_numbers_texts_and_statuses(self) -> None:
        """Every code has etcd's number, text and HTTP status."""
        lines = [f"{code.number} {code.status:d} {code.message}" for code in V2Code]
        self.assertEqual(lines, TABLE.strip().splitlines())

    def test_text_has_the_current_index(self) -> None:
        """As text it is one line, with the index even if that was set later."""
        error = V2Error(V2Code.KEY_NOT_FOUND, "/1/foo")
        error.index = 1002
        self.assertEqual(str(error), "Key not found (/1/foo) [1002]")

    def test_can_be_pickled(self) -> None:
        """An error can be copied, as traceback tools do."""
        copy = pickle.loads(pickle.dumps(V2Error(V2Code.TEST_FAILED, "[a != b]", 9)))
        self.assertEqual((copy.code, copy.cause, copy.index), (V2Code.TEST_FAILED, "[a != b]", 9))
