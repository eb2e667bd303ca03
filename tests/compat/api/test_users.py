"""Users, roles and permissions, compared with etcd; :mod:`tests.long.compat.test_users` has the other releases."""

from tests.support.comparison.permissions import equal
from tests.support.comparison.users import UsersCase
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess


class UsersTests(UsersCase):
    def test_users_get_etcds_answers(self) -> None:
        """Each user has the same permissions as in etcd 3.5, and gets the same responses."""
        self.compare(EtcdProcess, equal)

    def test_every_member_refuses_the_same(self) -> None:
        """A member that joins a cluster of etcd 3.7 gets its users, and refuses the same requests."""
        self.check_mixed_cluster(Etcd37Process)
