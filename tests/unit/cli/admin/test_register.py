"""What ``certs rotate-ca`` asks of the cluster."""

from __future__ import annotations

from contextlib import nullcontext
from inspect import unwrap
from types import SimpleNamespace

import click
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.admin import register
from twistedkv.pb import certificates_pb2 as pb


class RotationTests(SynchronousTestCase):
    def test_force_after_finish(self) -> None:
        """``--force`` also ends a replacement that an earlier command has told to finish."""
        status = pb.RegisterResponse(authority=pb.Authority(stage=pb.CLIENTS, finishes=True), waiting_for=["shop"])

        def unary(_: object, request: object, __: float) -> Deferred[pb.RegisterResponse]:
            if isinstance(request, pb.RotateRequest) and request.is_forced:
                status.Clear()
            return succeed(status)

        self.patch(register, "live", lambda _: nullcontext(list))
        self.patch(register, "_renew_own", lambda *_: succeed(None))
        self.patch(click, "echo", lambda _: None)
        clock = Clock()
        channel = SimpleNamespace(unary=unary, timeout_s=1.0, reactor=clock, reconnect=lambda: None)
        assert register.rotate_ca.callback is not None
        done = Deferred.fromCoroutine(unwrap(register.rotate_ca.callback)(channel, force=True, yes=True, timeout_s=1))
        clock.pump([1.0] * 3)
        self.successResultOf(done)
