"""The layout of services in keys."""

import json

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.logs import logged_warnings
from twistedkv.client import Client, Instance


class InstanceTests(MemoryClusterCase):
    def test_layout(self) -> None:
        """An instance has the key and the fields that etcd's resolver reads."""
        instance = Instance("web", "http://[0::1]/", "v2")
        fields = json.loads(instance.encoded())
        self.assertEqual((instance.key, instance.tags), (b"services/web/[::1]:80", ("v2",)))
        self.assertEqual([fields[name] for name in ("Op", "Addr", "Metadata")], [0, "[::1]:80", None])
        self.assertIsNotNone(Instance.parse(instance.key, instance.encoded()).since)

    def test_names_as_in_consul(self) -> None:
        """A name may have underscores, and a tag commas."""
        for name in ("my_shop", "_shop", "shop_"):
            instance = Instance(name, "a:1", ["middlewares=login,compress"])
            parsed = Instance.parse(instance.key, instance.encoded())
            self.assertEqual((parsed.service, parsed.tags), (name, ("middlewares=login,compress",)))

    def test_refused(self) -> None:
        """An address that nobody can reach, a bad tag and a name that DNS cannot have are refused."""
        for address in ("", ":80", "80", "0.0.0.0:80", "a:0", "a:65536", "a b", "a;b", "a:1/b", "a:1#b", "1.2.3.256"):
            self.assertRaises(ValueError, Instance, "web", address)
        for tag in ("", "a\ud800"):
            self.assertRaises(ValueError, Instance, "web", "a:1", [tag])
        for name in ("", "Web", "_tcp", "a.b", "a/b", "-a", "a" * 64, "a\n"):
            self.assertRaises(ValueError, getattr, Instance(name, "a:1"), "key")

    def test_ordinary_text(self) -> None:
        """Any text is kept. The fields that release 1.1 reads have only what it accepts."""
        for text in ("shop\u00a0front", "\u0645\u06cc\u200c\u0634\u0648\u062f", "first\r\n\tsecond"):
            instance = Instance("web", "a:1", [text, "v2"], meta={"about": text, "zone": "a"})
            self.assertEqual(Instance.parse(instance.key, instance.encoded()), instance)
            self.assertEqual((instance.fields()["Tags"], instance.fields()["Meta"]), (("v2",), {"zone": "a"}))

    def test_services(self) -> None:
        """JSON, addresses and URLs count, by service and tag; a malformed value is skipped and named."""
        kv, warnings = Client.over(self.channel()), logged_warnings(self)
        good = ['{"addr": "a:1", "Metadata": {}}', "\ufeffB:2\n", "https://c/x", '{"Addr": "d:4", "Tags": ["v2"]}']
        bad = [b"", b"\xff", b"{", b"{}", b'{"Addr": 1}', b'{"Addr": "a", "Tags": 1}', b'{"a":' * 5000]
        values: list[str | bytes] = [*bad, *reversed(good)]
        for number, value in enumerate(values):
            self.run_now(kv.put(f"services/web/{number}", value))
        self.run_now(kv.put("services/web2/1", "e"))
        self.assertEqual([each.address for each in self.run_now(kv.services("web"))], ["a:1", "b:2", "c:443", "d:4"])
        self.assertEqual([f"web/{number}" in str(each) for number, each in enumerate(warnings)], [True] * len(bad))
        self.assertEqual(self.run_now(kv.services(tag="v2")), [Instance("web", "d:4", ["v2"])])
        self.assertEqual(self.run_now(kv.services())[-1], Instance("web2", "e"))
