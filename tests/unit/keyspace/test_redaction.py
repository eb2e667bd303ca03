"""Which names and values count as secrets."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.measurement.worstcases import near_secrets
from tests.support.security.secrecy import PLAIN_NAMES, PLAIN_VALUES, SECRET_NAMES, SECRET_VALUES
from twistedkv.keyspace.redaction import looks_secret


class SecretDetectionTests(SynchronousTestCase):
    def test_names(self) -> None:
        """The key of a service is a secret, and the key of a table is not."""
        found = [each for each in (*SECRET_NAMES, *PLAIN_NAMES) if looks_secret(each.encode(), b"x")]
        self.assertEqual(found, list(SECRET_NAMES))

    def test_values(self) -> None:
        """A value with a password or a private key is a secret under any name."""
        found = [each for each in (*SECRET_VALUES, *PLAIN_VALUES) if looks_secret(b"a", each.encode())]
        self.assertEqual(found, list(SECRET_VALUES))

    def test_repetitive_in_other_languages(self) -> None:
        """The time is also linear for fields without a value, and for a long run of accents."""
        for unit in ('senha:"",', "密码 ", ": ", "\u0301\u0323", "\\u"):
            self.assertFalse(looks_secret(b"a", (unit * 100_000).encode()))

    def test_repetitive(self) -> None:
        """A megabyte of near matches is no secret. In quadratic time, this would exceed the test's timeout."""
        for value in near_secrets():
            self.assertFalse(looks_secret(b"a", value))
