"""A server on macOS, and the client on Windows. tests/system/process/test_laptops.py has more."""

from tests.support.servers.cases.laptop import CLIENT_PROGRAM, LaptopCase


class LaptopTests(LaptopCase):
    def test_server_and_client(self) -> None:
        """``tkv`` finds the certificates without /proc. On Windows, both clients work with a saved profile."""
        self.serve()
        self.log_in_on_windows()
        self.assertEqual(self.python("win32", "-c", CLIENT_PROGRAM), "done\n")
