"""The built-in storage plugins.

Other packages may have modules in a ``twistedkv/plugins`` directory of their own; see
:class:`twistedkv.storage.interfaces.IStoragePlugin`.
"""

from typing import Final

from twisted.plugin import pluginPackagePaths

from twistedkv.storage.mysql import url as _mysql_url
from twistedkv.storage.postgresql import url as _postgresql_url

__path__.extend(pluginPackagePaths(__name__))

# The plugin for each scheme, written like an entry point, so that only the module that is needed gets imported.
BUILT_IN: Final = {
    "memory": "twistedkv.plugins.memory:memory",
    **dict.fromkeys(_mysql_url.SCHEMES, "twistedkv.plugins.mysql:mysql"),
    **dict.fromkeys(_postgresql_url.SCHEMES, "twistedkv.plugins.postgresql:postgresql"),
    "sqlite": "twistedkv.plugins.sqlite:sqlite",
}
