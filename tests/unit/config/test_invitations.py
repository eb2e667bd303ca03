"""Tokens, and the options ``--join`` and ``--address``."""

import textwrap
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.discovery.localhost import resolve_localhost
from twistedkv.api.services.diagnosis import common_options
from twistedkv.config.invitations import InvitationToken, JoinRecord
from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.options import ClusterState, Config
from twistedkv.config.sources import ConfigError, parse_flags
from twistedkv.pb.certificates_pb2 import Invitation


def _token(is_member: bool = True) -> InvitationToken:
    invitation = Invitation(name="b", is_member=is_member, endpoints=["https://127.0.0.1:1"])
    invitation.certificate, invitation.secret = bytes(range(255, 0, -1)), bytes(range(32))
    return InvitationToken(invitation)


TOKEN = _token()
TEXT = TOKEN.text
LINE = f"twistedkv --join {TEXT}"


def load(*arguments: str, **variables: str) -> Config:
    return load_config(parse_flags(KNOWN, arguments), variables)


def urls(config: Config) -> list[str]:
    """Those to listen on and those to advertise, for clients and then for peers."""
    client = (config.listen_client_urls, config.advertise_client_urls)
    return [",".join(map(str, each)) for each in (*client, config.listen_peer_urls, config.initial_advertise_peer_urls)]


class _Case(SynchronousTestCase):
    def file(self, content: bytes) -> str:
        path = Path(self.mktemp())
        path.write_bytes(content)
        return str(path)

    def assert_hidden(self, text: str) -> None:
        self.assertEqual([at for at in range(len(TEXT) - 20) if TEXT[at : at + 20] in text], [], text)

    def refusal(self, *arguments: str, **variables: str) -> str:
        message = str(self.assertRaises(ConfigError, load, *arguments, **variables))
        self.assert_hidden(message)
        self.assertNotIn("\n", message)
        return message


class TokenTests(_Case):
    def test_forms(self) -> None:
        """A token is found among other text and on broken lines, directly and in files of any usual encoding."""
        broken = "\r\n".join(textwrap.wrap(LINE, 72, break_on_hyphens=False))
        for text in (TEXT, f" {TEXT}\r\n", LINE, f'{{"token": "{TEXT}"}}', f"Run this:\n{broken}.\n\nThanks, Ann"):
            self.assertEqual(InvitationToken.read(text), TOKEN)
            for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-be"):
                self.assertEqual(InvitationToken.read(self.file(text.encode(encoding))), TOKEN)

    def test_cut_off(self) -> None:
        """No beginning or end of a token is accepted, and no message shows enough of it to matter."""
        for length in range(4, len(TEXT)):
            self.assertIn("cut off", self.refusal("--join", TEXT[:length]))
        for length in range(40, len(TEXT)):
            self.assertIn("neither", self.refusal("--join", TEXT[-length:]))

    def test_damaged(self) -> None:
        """A wrong character is noticed."""
        for at in range(4, len(TEXT) - 1):
            self.assertRaises(
                ValueError, InvitationToken.read, f"{TEXT[:at]}{'B' if TEXT[at] == 'A' else 'A'}{TEXT[at + 1 :]}"
            )

    def test_wrong_file(self) -> None:
        """A missing file is named, and the content of one without a token is not shown."""
        self.assertIn("missing.txt", self.refusal("--join=missing.txt"))
        self.assertIn("no token", self.refusal("--join", self.file(TEXT[4:].encode())))

    def test_token_is_not_shown(self) -> None:
        """Neither ``repr`` nor the message about a misplaced token shows the token."""
        self.assertNotIn("secret", repr(TOKEN))
        self.assert_hidden(repr(load("--join", TEXT)))
        self.assertIn("--join", self.refusal(TEXT))
        self.refusal("--join", TEXT[:70], TEXT[70:])
        for argument in (LINE, f"--join{TEXT}", f"--join {TEXT}", f"--address={TEXT}:1", f"--config-file={TEXT}"):
            self.refusal(argument)
        self.refusal(TWISTEDKV_INITIAL_CLUSTER_STATE=f"{TEXT[:70]}\n{TEXT[70:]}")


class JoinTests(_Case):
    def test_defaults(self) -> None:
        """The name is the invitation's and the address is that towards the cluster, unless options say otherwise."""
        config = load(TWISTEDKV_JOIN=TEXT)
        self.assertEqual((config.name, config.address, config.replica), ("b", "127.0.0.1", False))
        self.assertEqual((config.data_dir, config.initial_cluster_state), (Path("b.twistedkv"), ClusterState.EXISTING))
        config = load("--join", TEXT, "--name=c", "--address=127.0.0.3")
        self.assertEqual((config.name, urls(config)[3]), ("c", "https://127.0.0.3:2380"))

    def test_address_of_the_replaced_member_is_used_if_local(self) -> None:
        """The address of the replaced member is the default only on a machine that has this address."""
        resolve_localhost(self)
        for former, expected in (("localhost", "localhost"), ("192.0.2.9", "127.0.0.1")):
            token = _token()
            token.invitation.address = former
            self.assertEqual(load("--join", token.text).address, expected)

    def test_empty(self) -> None:
        """A new member does not start its own cluster. One with data, or with a chosen cluster, starts."""
        data = Path(self.mktemp())
        sources = [
            (["--join="], {}),
            *(([], {name: ""}) for name in ("TWISTEDKV_JOIN", "ETCD_JOIN")),
            *(([f"--config-file={self.file(text)}"], {}) for text in (b'join = ""', b"join:")),
        ]
        for flags, variables in sources:
            error = self.assertRaises(ConfigError, load, f"--data-dir={data}", *flags, **variables)
            self.assertIn("join", str(error).lower())
            load(f"--data-dir={data}", "--initial-cluster-state=new", *flags, **variables)
        self.assertFalse(data.exists())
        (data / "wal").mkdir(parents=True)
        for flags, variables in sources:
            load(f"--data-dir={data}", *flags, **variables)

    def test_common_options(self) -> None:
        """A new member is told the names of the options that protect the data, but not of automatic certificates."""
        self.assertEqual(common_options(load("--data-dir=d", "--cert-file=d/pki/a", "--key-file=d/pki/b")), [])
        config = load("--cert-file=a", "--key-file=b", "--encryption-key-command=echo secret", "--auth-token=jwt")
        self.assertEqual(
            common_options(config), ["--encryption-key-command", "--cert-file", "--key-file", "--auth-token"]
        )

    def test_replica(self) -> None:
        """The line of a replica starts a replica also from a file, unless an option says otherwise."""
        file = self.file(f"{LINE} --replica\n".encode())
        self.assertTrue(load("--join", file).replica)
        self.assertFalse(load("--join", file, "--replica=false").replica)

    def test_later_start(self) -> None:
        """A member keeps the address and the limit from its join, and names the file if that is damaged."""
        data = Path(self.mktemp())
        (file := JoinRecord.file(data)).parent.mkdir(parents=True)
        file.write_bytes(JoinRecord("x", "127.0.0.9", [], 4).encoded())
        config = load("--join", TEXT, f"--data-dir={data}")
        self.assertEqual((config.address, config.max_learners), ("127.0.0.9", 4))
        survivor = load("--join", TEXT, f"--data-dir={data}", "--force-new-cluster")
        self.assertEqual((survivor.name, survivor.force_new_cluster), ("b", True))
        file.write_text("[]")
        self.assertIn(str(file), self.refusal("--join", TEXT, f"--data-dir={data}"))

    def test_contradictions(self) -> None:
        """A user's token is refused, and so are other ways to find a cluster or to get certificates."""
        self.assertIn("tkv login", self.refusal("--join", _token(is_member=False).text))
        for option in ("--initial-cluster=b=https://b:1", "--force-new-cluster", "--cert-file=x", "--peer-auto-tls"):
            self.assertIn(option.partition("=")[0], self.refusal("--join", TEXT, option))


class AddressTests(_Case):
    def test_urls(self) -> None:
        """An address is advertised and listened on, besides loopback; a name is only advertised."""
        for address, clients, peers in (
            ("192.0.2.1", "https://192.0.2.1:2379,https://127.0.0.1:2379", "https://192.0.2.1:2380"),
            ("[2001:db8::1]", "https://[2001:db8::1]:2379,https://127.0.0.1:2379", "https://[2001:db8::1]:2380"),
            ("127.0.0.2", "https://127.0.0.2:2379", "https://127.0.0.2:2380"),
            ("db.example", "https://0.0.0.0:2379", "https://0.0.0.0:2380"),
        ):
            expected = [clients, f"https://{address}:2379", peers, f"https://{address}:2380"]
            self.assertEqual(urls(load(f"--address={address}")), expected)

    def test_other_ports(self) -> None:
        """The ports on which a member listens are advertised."""
        config = load("--address=192.0.2.1", "--listen-peer-urls=https://0.0.0.0:7")
        self.assertEqual(urls(config)[2:], ["https://0.0.0.0:7", "https://192.0.2.1:7"])

    def test_invalid(self) -> None:
        """What no other machine can connect to is refused."""
        for address in ("0.0.0.0", "::", "192.0.2.1:2379", "https://db", "192.0.2.0/24", "[]", " "):
            self.assertIn("--address", self.refusal(f"--address={address}"))
