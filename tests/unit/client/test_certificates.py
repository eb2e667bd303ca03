"""Finding the certificates of a member on this machine."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.config import certificates
from twistedkv.client.config.options import ConnectionOptions
from twistedkv.client.config.target import use_own_certificates

_LISTENER = "   0: 0100007F:094B 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 {inode} 1\n"


class CertificatesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.proc = Path(self.mktemp()).absolute()
        self.patch(certificates, "_PROC", self.proc)
        self.locks = ""

    def add_listener(self, network: Path, inode: int) -> None:
        network.mkdir(parents=True, exist_ok=True)
        (network / "tcp").write_text("heading\n" + _LISTENER.format(inode=inode))

    def add_member(self, pid: int, inode: int) -> str:
        """Add a process with a data directory and a socket on port 2379. Returns the path of its CA certificate."""
        data, home = self.proc / f"data{pid}", self.proc / str(pid)
        (data / "pki").mkdir(parents=True)
        for name in ("ca.crt", "client.crt", "client.key"):
            (data / "pki" / name).touch()
        (home / "fd").mkdir(parents=True)
        (home / "fd" / "3").symlink_to(data / "lock")
        (home / "fd" / "4").symlink_to(f"socket:[{inode}]")
        (home / "cmdline").touch()
        (home / "environ").touch()
        self.add_listener(home / "net", inode)
        self.locks += f"1: FLOCK  ADVISORY  WRITE {pid} 08:01:1234 0 EOF\n"
        (self.proc / "locks").write_text(self.locks)
        return str(data / "pki" / "ca.crt")

    def test_member_in_container(self) -> None:
        """A member that listens on the same port in a container is not the one that a command connects to."""
        self.add_member(10, inode=100)
        own = self.add_member(11, inode=101)
        self.add_listener(self.proc / "net", 101)
        found = certificates.certificates_for(2379)
        assert found is not None
        self.assertEqual(found[0], own)
        self.assertIsNone(certificates.certificates_for(2380))

    def authority_for(self, *endpoints: str) -> str:
        options = ConnectionOptions(endpoints=endpoints)
        use_own_certificates(options)
        return options.cacert

    def test_scheme_of_the_host(self) -> None:
        """TLS is used unless the member serves all endpoints without it, whatever it does on other addresses."""
        authority = self.add_member(10, inode=100)
        self.add_listener(self.proc / "net", 100)
        for other, endpoints, expected in (
            ("10.9.0.5", "127.0.0.1:2379", ""),
            ("10.9.0.5", "localhost:2379", ""),
            ("[::1]", "127.0.0.1:2379", ""),
            ("[::1]", "localhost:2379", authority),
            ("[::]", "localhost:2379", authority),
            ("kv.example", "localhost:2379", authority),
            ("10.9.0.5", "[::1]:2379", authority),  # This and the next may be tunnels.
            ("10.9.0.5", "127.0.0.1:2379 127.0.0.1:22379", authority),
        ):
            (self.proc / "10/cmdline").write_text(f"--listen-client-urls=https://{other}:2379,http://127.0.0.1:2379")
            self.assertEqual(self.authority_for(*endpoints.split()), expected, (other, endpoints))

    def test_members_with_one_port(self) -> None:
        """Of two members with the same port, the one on the endpoint's address counts."""
        self.add_member(10, inode=100)
        own = self.add_member(11, inode=101)
        (self.proc / "net").mkdir()
        other = _LISTENER.format(inode=100).replace("0100007F", "0200007F")
        (self.proc / "net/tcp").write_text(f"heading\n{other}{_LISTENER.format(inode=101)}")
        self.assertEqual(self.authority_for("127.0.0.1:2379"), own)
        (self.proc / "11/cmdline").write_text("--listen-client-urls=http://127.0.0.1:2379")
        self.assertEqual(self.authority_for("127.0.0.1:2379"), "")
