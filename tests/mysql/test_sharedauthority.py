"""Several processes of a member that creates its own certificates have the same CA."""

from tests.mysql.logcase import OnServer
from tests.support.servers.cases.sharedauthority import SharedAuthorityMixin


class SharedAuthorityTests(SharedAuthorityMixin, OnServer):
    """The CA is in a table of this server."""
