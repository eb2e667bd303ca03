"""The command ``twistedkv``: runs a member in the foreground, with etcd's command line.

It does what ``twistd --nodaemon twistedkv`` does, except that the log goes to standard error, as etcd's does.
"""

import gc
import sys
from collections.abc import Sequence

from twistedkv.config.usage import MemberOptions


def run(arguments: Sequence[str] | None = None) -> None:
    """Run a member until SIGTERM or SIGINT, or until it has to stop.

    Args:
        arguments: the command line without the program's name; by default, the process's.
    """
    options = MemberOptions()
    options.parseOptions(sys.argv[1:] if arguments is None else arguments)
    gc.disable()  # Nothing that is loaded at startup becomes garbage. process/service.py enables the collector again.
    # These imports are deferred, so that --help is fast.
    from twisted.application.service import Application, IService
    from twisted.internet import reactor  # noqa: TID251 - the process is ours
    from twisted.logger import ILogObserver, globalLogBeginner

    from twistedkv.app.process.logging import log_of_command
    from twistedkv.app.process.service import make_service

    application = Application("twistedkv")
    make_service(options.config, reactor, log_of_command(options.config)).setServiceParent(application)
    globalLogBeginner.beginLoggingTo([application.getComponent(ILogObserver)], redirectStandardIO=False)
    # twisted.application.app.startApplication does the same, but its module imports the debugger.
    IService(application).startService()
    reactor.addSystemEventTrigger("before", "shutdown", IService(application).stopService)
    reactor.run()


if __name__ == "__main__":
    run()
