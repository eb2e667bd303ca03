"""The options in the command that starts an added member."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.membership.joining import port_options, url_options
from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.sources import parse_flags
from twistedkv.config.urls import parse_url
from twistedkv.pb.rpc_pb2 import Member


class URLOptionTests(SynchronousTestCase):
    def test_member_gets_its_urls(self) -> None:
        """The member advertises the peer URLs that were added, and a client URL that is free or its predecessor's."""
        members = [
            Member(peerURLs=["https://localhost:2380"], clientURLs=["https://localhost:2379"]),
            Member(peerURLs=["https://10.0.0.2:7001"], clientURLs=["https://10.0.0.2:4001"]),
        ]
        for peer_urls, client_url in {
            "https://10.0.0.3:2380": "https://10.0.0.3:2379",
            "https://[fd00::3]:2380": "https://[fd00::3]:2379",
            "https://kv3.example:2380": "https://kv3.example:2379",
            "https://kv3.example:7001": "https://kv3.example:2379",
            "https://10.0.0.3:2380,https://10.1.0.3:2380": "https://10.0.0.3:2379",
            "https://localhost:22380": "https://127.0.0.1:22379",
            "https://10.0.0.2:7001": "https://10.0.0.2:4001",
        }.items():
            urls = tuple(map(parse_url, peer_urls.split(",")))
            config = load_config(parse_flags(KNOWN, url_options(urls, members)), {})
            self.assertEqual(config.initial_advertise_peer_urls, urls)
            self.assertEqual([each.port for each in config.listen_peer_urls], [each.port for each in urls])
            self.assertEqual(config.advertise_client_urls, (parse_url(client_url),))

    def test_ports_at_another_address(self) -> None:
        """A replacement keeps the ports of its predecessor at any address."""
        for peer, client in ((2380, 2379), (7001, 4001), (2380, 4001)):
            old = Member(peerURLs=[f"https://10.0.0.2:{peer}"], clientURLs=[f"https://10.0.0.2:{client}"])
            options = port_options(parse_url(old.peerURLs[0]), [old])
            config = load_config(parse_flags(KNOWN, ["--address=10.0.0.9", *options]), {})
            self.assertEqual(config.initial_advertise_peer_urls, (parse_url(f"https://10.0.0.9:{peer}"),))
            self.assertEqual(config.advertise_client_urls, (parse_url(f"https://10.0.0.9:{client}"),))
