"""The plugin with a log in ``examples/plugins``. ``tests/long/databases/test_log_plugin.py`` has more cases."""

from tests.support.servers.cases.logplugin import LogPluginCase, LogPluginMixin


class Psycopg2Tests(LogPluginMixin, LogPluginCase):
    """This driver returns ``memoryview`` for bytes, and sends no COMMIT in autocommit mode."""

    driver = "psycopg2"
