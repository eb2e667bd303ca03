"""consul-template, which renders a file again whenever one of its blocking queries returns a change."""

from tests.applications.agent import HOST, SERVICE_COMMAND, TOKEN, AgentCase
from tests.applications.programs import consul_template
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import free_ports

_TEMPLATE = """\
key {{ key "config/shop/colour" }}
default {{ keyOrDefault "config/shop/size" "none" }}
ls{{ range ls "config/shop" }} {{ .Key }}={{ .Value }}{{ end }}
tree{{ range tree "config/shop" }} {{ .Key }}={{ .Value }}{{ end }}
service{{ range service "orders" }} {{ .Address }}:{{ .Port }}{{ end }}
"""


class TemplateTests(AgentCase):
    def expect_rendered(self, *lines: str) -> None:
        until(f"the file has {lines}", lambda: tuple(self.path("out").read_text().splitlines()) == lines)

    def test_keys_and_services(self) -> None:
        """The file follows new, changed and deleted keys and a new instance, over TLS and with a token."""
        (port,) = free_ports(1)
        self.put_all({"config/shop/colour": "red", "config/shop/db/host": "a"})
        secure = self.start_secure_agent(port, "--consul-kv=config/")
        self.path("in").write_text(_TEMPLATE)
        command = [str(consul_template()), f"-consul-addr={HOST}:{port}", "-template=in:out"]
        self.launch(self.path("template.log"), command, **secure, CONSUL_HTTP_TOKEN=TOKEN)
        self.expect_rendered("key red", "default none", "ls colour=red", "tree colour=red db/host=a", "service")

        self.tkv("put", "config/shop/colour", "blue")
        self.tkv("put", "config/shop/size", "L")
        listed = "colour=blue size=L"
        self.expect_rendered("key blue", "default L", f"ls {listed}", "tree colour=blue db/host=a size=L", "service")

        self.tkv("del", "config/shop/size")
        self.tkv("del", "config/shop/db/host")
        keys = ("key blue", "default none", "ls colour=blue", "tree colour=blue")
        self.expect_rendered(*keys, "service")

        self.launch(self.path("orders.log"), [*SERVICE_COMMAND, "register", "orders", f"{HOST}:8080"])
        self.expect_rendered(*keys, f"service {HOST}:8080")
