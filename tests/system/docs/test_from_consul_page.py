"""docs/from-consul.md moves keys from a real Consul."""

from tests import ROOT
from tests.support.manual.documentation import Block, DocumentationCase
from tests.support.servers.launchers.consul import program, start_consul
from tests.support.servers.launchers.processes import free_ports
from tests.support.servers.launchers.serving import request

VALUES = {"config/": b"", "config/web/binary": b"\xff\x00", "config/web/port": b"8080", "config/web/text": b"a\nb"}


class PageTests(DocumentationCase):
    def test_imported_keys_are_served(self):
        consul_port, (port,) = start_consul(self, "n1"), free_ports(1)
        for key, value in VALUES.items():
            request(consul_port, f"/v1/kv/{key}?flags={len(value)}", "PUT", value)
        page = (ROOT / "docs" / "from-consul.md").read_text().replace(":8500", f":{port}")
        export = f"{program('consul')} kv export -http-addr=127.0.0.1:{consul_port}"
        page = page.replace("$ consul lock", f"$ {program('consul')} lock -http-addr=127.0.0.1:{port}")
        self.run_block(Block("", "sh", "twistedkv --data-dir=data\n"))
        self.run_block(Block("", "sh", "tkv user add root:pw\ntkv auth enable\nexport TWISTEDKVCTL_USER=root:pw\n"))
        self.run_page(page.replace("consul kv export", export))
        self.assertEqual({key: request(port, f"/v1/kv/{key}?raw").body for key in VALUES}, VALUES)
        external = {each["ServiceAddress"] for each in request(port, "/v1/catalog/service/db").json}
        self.assertEqual(external, {"192.0.2.7", "192.0.2.8"})
        flags = {each["Key"]: each["Flags"] for each in request(port, "/v1/kv/config/?recurse").json}
        self.assertEqual({key: flags[key] for key in VALUES}, {key: len(value) for key, value in VALUES.items()})
