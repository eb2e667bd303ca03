"""Users, roles and permissions, with the releases of etcd that :mod:`tests.compat.api.test_users` leaves out."""

from tests.support.comparison.permissions import same_error
from tests.support.comparison.users import UsersCase
from tests.support.servers.launchers.processes import Etcd36Process, Etcd37Process, EtcdProcess


class UsersTests(UsersCase):
    def test_users_get_etcds_errors(self) -> None:
        """Each user has the same permissions as in etcd 3.7, and gets the same errors."""
        self.compare(Etcd37Process, same_error)

    def test_every_member_refuses_the_same(self) -> None:
        """A member that joins a cluster of etcd 3.5 or 3.6 gets its users, and refuses the same requests."""
        for kind in (EtcdProcess, Etcd36Process):
            self.check_mixed_cluster(kind)
