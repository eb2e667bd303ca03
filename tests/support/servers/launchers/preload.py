"""Imports everything that members and commands need, for the fork server in ``warm.py``.

The reactor must not be imported, because every process needs its own.
"""

import gc
import pkgutil
import sys
from importlib import import_module

from twisted.application.service import IServiceMaker
from twisted.plugin import getPlugins

from tests import ROOT
from twistedkv.app.process.lateimports import import_ahead

gc.disable()  # imports create almost no garbage
for name in (
    *("tests.support.servers.launchers.warm", "twisted.internet.epollreactor", "twisted.scripts.twistd"),
    *("twistedkv.plugins.memory", "twistedkv.plugins.sqlite"),
):
    import_module(name)
for package in map(import_module, ("twistedkv.app", "twistedkv.cli")):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not module.name.endswith(".__main__"):
            import_module(module.name)
import_ahead(without=("twisted.internet", "boto3", "botocore"))
sys.path.insert(0, str(ROOT / "tap"))  # where the plugin is
list(getPlugins(IServiceMaker))  # imports their modules
gc.freeze()  # or a collection in a new process would write to every object, and so copy all pages
gc.enable()

assert "twisted.internet.reactor" not in sys.modules
