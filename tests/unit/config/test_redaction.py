"""Messages without passwords."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.transport.endpoints import Endpoint, split_endpoints
from twistedkv.config.redaction import without_secrets


class PasswordTests(SynchronousTestCase):
    def test_urls(self) -> None:
        """Only the password is hidden, also if it has characters that should have been escaped."""
        for text in (
            "a 'db://u:{}@h:1/x' b",
            "redis://:{}@h",
            "http://a:1,http://u:{}@b:2",
            "http://h/?api_key={}&a=1",
        ):
            for password in ("sesame", "a@b/c:d,e#f"):
                self.assertEqual(without_secrets(text.format(password)), text.format("***"))

    def test_endpoints(self) -> None:
        """An endpoint with a password is refused without quoting it."""
        for text in ("https://u:sesame@h:1", "u:sesame@h", "sesame@h", "http://u:sesame,b@h", "ftp://u:a sesame@h"):
            error = self.assertRaises(ValueError, Endpoint.parse, split_endpoints([text])[0])
            self.assertNotIn("sesame", str(error))
