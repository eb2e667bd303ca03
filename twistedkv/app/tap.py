"""``Options`` and ``makeService`` for Twisted's ``ServiceMaker``."""

import gc

from twisted.application.service import IService

from twistedkv.config.usage import MemberOptions as Options

__all__ = ["Options", "makeService"]


def makeService(options: Options) -> IService:
    """Create the service that twistd runs. The reactor must not be imported earlier; twistd chooses it first."""
    gc.disable()  # Nothing that is loaded at startup becomes garbage. process/service.py enables the collector again.
    from twisted.internet import reactor  # noqa: TID251 - twistd has chosen it

    # These imports are deferred, so that --help is fast.
    from twistedkv.app.process.logging import log_of_twist, log_of_twistd
    from twistedkv.app.process.service import make_service

    twistd = options.twistd
    if twistd is None:
        return make_service(options.config, reactor, log_of_twist(options.parent or {}, options.config))
    daemon = not twistd["nodaemon"] and not twistd["debug"]
    return make_service(options.config, reactor, log_of_twistd(twistd, options.config), daemon=daemon)
