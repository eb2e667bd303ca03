"""docs/services.md works with the real nginx, Prometheus and dig."""

from tests.support.servicespage import ServicesPageCase


class PageTests(ServicesPageCase):
    def test_page(self) -> None:
        """Instances that stop, fail or die leave all three in time, and a rolling restart fails no request."""
        self.follow_page()
        self.check_leaving_and_restarting()
