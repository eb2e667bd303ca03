"""The URL of a PostgreSQL database means the same as for psql."""

import string
from urllib.parse import quote

from hypothesis import given
from hypothesis import strategies as st
from psycopg.conninfo import conninfo_to_dict
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError
from twistedkv.storage.postgresql.url import parse
from twistedkv.storage.sql.backend import SQLBackend


class URLTests(SynchronousTestCase):
    _text = st.text(string.printable + "é\U0001f600", min_size=1).map(lambda text: quote(text, safe="+!$"))

    @examples()
    @given(
        st.one_of(st.just(""), st.builds("{}@".format, _text), st.builds("{}:{}@".format, _text, _text)),
        st.lists(st.sampled_from(["", "db", "db:1", ":2", "[::1]", "[fe80::1%25lo]:3", "%2Frun%2Fpg"]), max_size=3),
        st.one_of(st.just(""), _text),
        st.lists(st.one_of(st.sampled_from(["ssl=true", "port=7", "user=a@b"]), _text.map("password={}".format))),
    )
    def test_same_as_libpq(self, login: str, servers: list[str], database: str, query: list[str]) -> None:
        """A URL means the same as for libpq."""
        url = f"postgres://{login}{','.join(servers)}/{database}?{'&'.join(query)}"
        self.assertEqual(parse(url).parameters, conninfo_to_dict(url))

    @examples()
    @given(st.text(":/@?&=%,[]a1"))
    def test_any_text(self, text: str) -> None:
        """Any text is either refused or gives a backend."""
        try:
            self.assertIsInstance(open_backend(f"postgres://{text}"), SQLBackend)
        except BackendError as error:
            self.assertIn("bad storage URL", str(error))

    def test_spellings_of_earlier_releases(self) -> None:
        """What only SQLAlchemy accepts keeps its meaning."""
        found = parse("postgresql://me@corp:1/2@/kv?host=a:1&host=b:2&options=-c+jit=off").parameters
        expected = {"user": "me@corp", "password": "1/2", "host": "a,b", "port": "1,2", "options": "-c jit=off"}
        self.assertEqual(found, {**expected, "dbname": "kv"})
