"""Which names and values count as secrets."""

from __future__ import annotations

import time

from twisted.trial.unittest import SynchronousTestCase

from tests.support.secrecy import PLAIN_NAMES, PLAIN_VALUES, SECRET_NAMES, SECRET_VALUES
from twistedkv.keyspace.secrecy import looks_secret


class SecrecyTests(SynchronousTestCase):
    def test_names(self) -> None:
        """The key of a service is a secret, and the key of a table is not."""
        found = [each for each in (*SECRET_NAMES, *PLAIN_NAMES) if looks_secret(each.encode(), b"x")]
        self.assertEqual(found, list(SECRET_NAMES))

    def test_values(self) -> None:
        """A value with a password or a private key is a secret under any name."""
        found = [each for each in (*SECRET_VALUES, *PLAIN_VALUES) if looks_secret(b"a", each.encode())]
        self.assertEqual(found, list(SECRET_VALUES))

    def test_repetitive(self) -> None:
        """A megabyte of near matches does not take quadratic time."""
        start_s = time.process_time()
        for head, unit in ((b"", b"://a:"), (b"://", b"a:"), (b"://a:", b"1"), (b"token", b" "), (b"", b"key=1")):
            self.assertFalse(looks_secret(b"a", head + unit * (1_000_000 // len(unit))))
        self.assertLess(time.process_time() - start_s, 20)
