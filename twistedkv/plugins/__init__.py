"""The built-in storage plugins. See :class:`twistedkv.storage.interfaces.IStoragePlugin`."""

from typing import Final

from twistedkv.storage.mysql import url as _mysql_url
from twistedkv.storage.postgresql import url as _postgresql_url

# The plugin for each scheme, written like an entry point, so that only the module that is needed gets imported.
BUILT_IN: Final = {
    "memory": "twistedkv.plugins.memory:memory",
    **dict.fromkeys(_mysql_url.SCHEMES, "twistedkv.plugins.mysql:mysql"),
    **dict.fromkeys(_postgresql_url.SCHEMES, "twistedkv.plugins.postgresql:postgresql"),
    "sqlite": "twistedkv.plugins.sqlite:sqlite",
}
