"""Compares the responses of twistedkv with etcd's; :mod:`tests.long.compat.test_differential` compares more of them."""

from tests.support.comparison.responses import ResponseCase
from tests.support.servers.launchers.production import AUTHENTICATION


class ResponseTests(ResponseCase):
    not_preset = (AUTHENTICATION,)

    def test_responses_differ_only_as_allowed(self) -> None:
        """Hundreds of requests over gRPC and the gateway get the responses of etcd 3.5 and 3.7, except for the allowed
        differences, which all occur."""
        self.compare(seed=4, steps=400, paged_ranges=20)
