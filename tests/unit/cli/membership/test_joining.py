"""The options in the command that starts an added member."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.membership.joining import url_options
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
