"""Spring Boot applications with Spring Cloud Consul. Its releases 4 and 5 have different HTTP clients."""

import json
import subprocess
from contextlib import closing
from http.client import HTTPConnection

from tests.applications.agent import HOST, TOKEN, AgentCase
from tests.applications.programs import spring_class_path
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports


def call(port: int, path: str, sent: object = None, method: str = "POST") -> str:
    """Send a GET, or ``sent`` as JSON, and return the body of the response, whatever its status."""
    with closing(HTTPConnection(HOST, port, timeout=HANG_S)) as connection:
        method, body = ("GET", None) if sent is None else (method, json.dumps(sent))
        connection.request(method, path, body, {"Content-Type": "application/json"})
        return connection.getresponse().read().decode()


class SpringTests(AgentCase):
    def start_application(self, release: str, name: str, port: int, agent: int, *more: str) -> subprocess.Popen[bytes]:
        java = [require("java", package="openjdk-25-jdk-headless"), "-Xmx128m", "-XX:TieredStopAtLevel=1"]
        settings = [
            f"--spring.application.name={name}",
            f"--server.address={HOST}",
            f"--server.port={port}",
            f"--spring.cloud.consul.host={HOST}",
            f"--spring.cloud.consul.port={agent}",
            f"--spring.cloud.consul.discovery.hostname={HOST}",
            "--management.endpoints.web.exposure.include=health,serviceregistry",
        ]
        return self.listen(port, [*java, "-cp", spring_class_path(release), "example.Application", *settings, *more])

    def expect_listed(self, state: str, *ports: int) -> None:
        """Wait until ``tkv service list`` has the instances on these ports in this state, and no others."""

        def listed() -> set[str]:
            return {instance["address"] for instance in self.tkv_json("service", "list", f"--state={state}")}

        until(f"the instances in the state {state} are {ports}", lambda: listed() == {f"{HOST}:{n}" for n in ports})

    def check_life(self, release: str) -> None:
        """``orders`` has the default HTTP check. ``billing`` has a heartbeat, and an agent that requires a token."""
        orders, billing, open_agent, guarded_agent = free_ports(4)
        names = {orders: "orders", billing: "billing"}
        pairs = ((orders, billing), (billing, orders))

        def start_agents() -> list[subprocess.Popen[bytes]]:
            return [self.start_agent(open_agent), self.start_agent(guarded_agent, "--node=guarded", self.with_token)]

        def expect_discovered(port: int, by: int) -> None:
            expected = f'["{names[port]}-{port} http://{HOST}:{port}"]'
            until(f"{names[by]} discovers {expected}", lambda: call(by, f"/instances/{names[port]}") == expected)

        def expect_status(port: int, status: str) -> None:
            until(f"{names[port]} is {status}", lambda: call(port, "/actuator/serviceregistry") == status)

        def expect_both_healthy() -> None:
            self.expect_listed("passing", orders, billing)
            for port, other in pairs:
                expect_discovered(port, by=other)
                self.assertEqual(json.loads(call(port, "/actuator/health"))["status"], "UP")

        agents = start_agents()
        heartbeat = "--spring.cloud.consul.discovery.heartbeat.enabled=true"
        token = f"--spring.cloud.consul.discovery.acl-token={TOKEN}"
        no_config = "--spring.cloud.consul.config.enabled=false"
        applications = [
            self.start_application(release, "orders", orders, open_agent, no_config),
            self.start_application(release, "billing", billing, guarded_agent, no_config, heartbeat, token),
        ]
        expect_both_healthy()

        # Spring registers only once, so the agents have to remember the instances after their leases have expired.
        for agent in agents:
            agent.kill()
        self.expect_listed("failing", orders, billing)
        start_agents()
        expect_both_healthy()

        # Release 4 sends no token with a request for maintenance.
        for port in (orders,) if release.startswith("4.") else (orders, billing):
            call(port, "/actuator/serviceregistry", {"status": "OUT_OF_SERVICE"})
            self.expect_listed("maintenance", port)
            expect_status(port, "OUT_OF_SERVICE")
            call(port, "/actuator/serviceregistry", {"status": "UP"})
            self.expect_listed("maintenance")
            expect_status(port, "UP")
        expect_both_healthy()

        for application in applications:
            application.terminate()
        self.expect_listed("any")

    def check_settings(self, release: str) -> None:
        """The setting ``shop.colour`` is shared by all applications. ``orders`` has its own ``shop.size``."""
        port, agent_port = free_ports(2)
        shared, own = "config/application/", "config/orders/"
        options = ("--consul-kv=config/", self.with_token)

        def expect(settings: str) -> list[str]:
            """Wait for these settings, and return the folders that have caused a refresh."""
            until(f"the settings are {settings}", lambda: call(port, "/settings") == settings)
            return json.loads(call(port, "/refreshes"))

        self.put_all({f"{shared}shop/colour": "red", f"{shared}shop/size": "1", f"{own}shop/size": "2", f"{own}a": ""})
        agent = self.start_agent(agent_port, *options)
        settings = [
            "--spring.config.import=consul:",
            f"--spring.cloud.consul.config.acl-token={TOKEN}",
            f"--spring.cloud.consul.discovery.acl-token={TOKEN}",
            "--spring.cloud.consul.config.watch.wait-time=1",  # Spring polls four folders in turn, each for 55 s
        ]
        self.start_application(release, "orders", port, agent_port, *settings)
        self.assertEqual(expect("red 2"), [])

        # Spring polls the shared folder between the two refreshes, so it would have noticed a change of its index.
        self.put_all({"elsewhere": "x", "config/billing/shop/size": "9", "config/applications": "x"})
        self.assertEqual(call(agent_port, f"/v1/kv/{shared}shop/size?token={TOKEN}", 1, "PUT").strip(), "true")
        self.tkv("put", f"{own}shop/size", "3")
        expect("red 3")
        self.tkv("del", f"{own}shop/size")
        self.assertEqual(expect("red 1"), [own, own])

        agent.kill()
        agent.wait()
        self.tkv("put", f"{shared}shop/colour", "blue")
        self.start_agent(agent_port, *options)
        expect("blue 1")
        self.tkv("del", f"{shared}shop/colour")
        expect("none 1")

    def test_release_4(self) -> None:
        """Two applications find each other, outlive their agents, go into maintenance and deregister."""
        self.check_life("4.3")

    def test_discovery_works_in_release_5(self) -> None:
        """With release 5, too, applications find each other, outlive their agents, enter maintenance and deregister."""
        self.check_life("5.1")

    def test_settings_in_release_4(self) -> None:
        """An application refreshes its settings only when they change, and also after its agent was killed."""
        self.check_settings("4.3")

    def test_settings_are_refreshed_in_release_5(self) -> None:
        """With release 5, too, an application refreshes its settings only on a change, and outlives its agent."""
        self.check_settings("5.1")
