"""docs/services.md works with the real nginx, Prometheus and dig."""

from tests.support.servers.cluster import until
from tests.support.servicespage import ServicesPageCase


class PageTests(ServicesPageCase):
    def test_page(self) -> None:
        """Instances that stop, fail or die leave all three, and a rolling restart fails no request.

        tests/long/test_services_outage.py checks how soon they leave.
        """
        self.follow_page()
        self.let_three_leave()
        until("they have left DNS and nginx", lambda: self.in_dns() == self.in_nginx() == {8081, 8082})
        self.restart_under_load()
        until("they have left Prometheus", lambda: self.in_prometheus() <= {8081, 8082})
        self.check_scraped()
