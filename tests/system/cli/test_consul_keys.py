"""Consul's clients read and write keys through ``tkv service serve --consul-kv``, which answers like a real Consul."""

import json
import re
import subprocess
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from pathlib import Path
from random import Random
from typing import Any, Final
from urllib.parse import quote, unquote

import consul

from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import program, start_consul
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.servers.launchers.serving import HOST, TOKEN, ConsulCommandCase, ServeCase, request

EXPOSING: Final = ("--consul-kv=app/", "--consul-kv=db")

# The deliberate differences; each entry must be needed. A pattern matches a whole line of the form
# "METHOD TARGET CONSUL'S_STATUS FACT: CONSUL'S VALUE | THE AGENT'S VALUE". If the statuses differ, nothing else is
# compared.
_DIFFERENCES: Final = {
    r"\w+ other\S* \d+ status: (200|404) \| 403": "a key outside the prefixes is refused",
    r"GET \S+index=-1 400 status: 400 \| 200": "Spring sends the index -1, which is answered at once",
    r"DELETE \S*recurse\S* 200 the index of .*: '(fell|stayed)' \| 'rose'": "each deletion raises the index",
    r"GET \S+raw\S* 200 content-type: .* \| 'text/plain'": "the type of a raw value is not guessed",
    r"GET \S+ 301 content-type: 'text/html.* \| None": "a redirect has no body",
    r"\w+ \S+(cas|flags)=(|x|-1|1\.5) 500 status: 500 \| 400": "an invalid number is the client's error",
    rf"\w+ \S+cas={2**64} 500 status: 500 \| 200": "a number beyond 64 bits is an index that does not match",
    r"PUT app/(%zz|%00|\./b|b/\.\./c) \d+ status: (301|400) \| 200": "NUL, a stray % and dots are parts of a key",
    r"HEAD \S+ 405 status: 405 \| 200|OPTIONS \S+ 200 status: 200 \| 405": "HEAD is allowed, and OPTIONS is not",
    r"\w+ \S+ 405 allow: .* \| 'GET, HEAD, PUT, DELETE'": "that field lists those methods",
}

_KEYS: Final = (
    *("app/", "app/a", "app/ab", "app/a/", "app/a/b", "app/a/b/c", "app/a::b::c", "app/A", "db", "db2/a"),
    *("app/a b", "app/a+b", "app/a%2Fb", "app/a?b#c&d;e=f", "app/café/日本", 'app/"<\\>'),
)
_PREFIXES: Final = ("", "a", "app", "app/", "app/a", "app/a/", "app/a ", "app/caf", "app/none", "db", "db2/")
_SEPARATORS: Final = ("/", "/", "", "::", "/b", "a", " ", "+", "é", ";")
_VALUES: Final = (b"", b"one", b"one", b"two\n", b"\x00\xff\xfe", "é".encode(), b"cas=1&flags=2&recurse", b"<html>")
_CONTENT_TYPES: Final = ("application/x-www-form-urlencoded", "application/json", "multipart/form-data", "")
_FIELDS: Final = ("content-type", "allow", "location", "x-consul-knownleader", "x-consul-lastcontact")
_UNUSUAL: Final = (
    *(f"{method} {key}" for method in ("GET", "PUT", "DELETE") for key in ("", "?cas=1", "other", "app//a", "/app/a")),
    *(f"{method} app/a" for method in ("POST", "PATCH", "HEAD", "OPTIONS")),
    *(f"{method} app/a?cas={cas}" for method in ("PUT", "DELETE") for cas in ("", "x", -1, 1.5, 2**64 - 1, 2**64)),
    *(f"PUT app/a?{query}" for query in ("flags=0", "flags=7", "flags=x", "acquire=s", "release=s", "recurse", "dc=x")),
    *(f"PUT app/{key}" for key in ("%FF", "%00", "%2Fb", "./b", "b/../c")),
    *(f"GET app/a?{query}" for query in ("index=-1", "index=x", "index=", "wait=x", "stale&consistent", "dc=x")),
    *("GET app/?keys&seperator=/", "GET app/?keys&separator=a&separator=/", "PUT app/a?cas=0&cas=1"),
    *("GET other/?recurse", "GET other/?keys", "DELETE other/?recurse", "DELETE app/a?recurse&cas=1"),
)


def random_request(random: Random, keys: list[str]) -> tuple[str, str]:
    """Return a method and a target, which often names one of these existing keys. The store fills in indexes."""
    choice = random.choice
    key, prefix = choice(choice((keys or _KEYS, _KEYS))), choice(_PREFIXES)
    key, prefix = (quote(each, safe=choice(("/", "/+:&;=", ""))) for each in (key, prefix))
    cas = choice(("", "", "", "?cas=0", "?cas=CURRENT", "?cas=CURRENT", "?cas=STALE", "?cas=999999"))
    recurse = choice(("recurse", "recurse=", "recurse=true", "recurse=false"))
    separator = f"separator={quote(choice(_SEPARATORS), safe=choice(('/', ''))).replace('%20', choice(('+', '%20')))}"
    blocking = f"index={choice((0, 1, 'CURRENT', 999999))}&wait=1ms"
    extra = choice(("", "", "&raw", "&raw=0", "&stale", "&consistent", "&dc=dc1", f"&{blocking}", f"&{separator}"))
    weighted = (
        (12, "PUT", f"{key}{cas}"),
        (4, "DELETE", f"{key}{cas}"),
        (1, "DELETE", f"{prefix}?{recurse}"),
        (3, "GET", f"{key}?{extra}"),
        (2, "GET", f"{key}?raw"),
        (3, "GET", f"{prefix}?{recurse}{extra}"),
        (2, "GET", f"{prefix}?keys{choice(('', '=false', '&recurse'))}{extra}"),
        (4, "GET", f"{prefix}?keys&{separator}"),
    )
    ((_, method, target),) = random.choices(weighted, [each[0] for each in weighted])
    return method, target


class Store:
    """Consul or the agent. Each index of a key is described by the number of the request that produced it."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.entries: dict[str, Any] = {}
        self._sent = 0
        self._producers: dict[int, str] = {}
        self._stale: dict[str, int] = {}  # the previous ModifyIndex of each key
        self._listings: dict[str, tuple[int, bool]] = {}  # the index of each prefix, and whether it had keys

    def send(self, method: str, target: str, body: bytes | None, fields: dict[str, str]) -> dict[str, object]:
        """Send a request, with the key's indexes for CURRENT and STALE. Return facts about it and its effects."""
        self._sent += 1
        key = unquote(target.partition("?")[0])
        current = self.entries.get(key, {}).get("ModifyIndex", 1)
        target = target.replace("CURRENT", str(current)).replace("STALE", str(self._stale.get(key, 1)))
        response = request(self.port, f"/v1/kv/{target}", method, body, fields)
        facts: dict[str, object] = {name: response.fields.get(name) for name in _FIELDS}
        facts |= {"status": response.status, "has an index": int(response.fields.get("x-consul-index", 0)) > 0}
        if response.status in (200, 404):  # Errors have other texts.
            is_json = response.body and facts["content-type"] == "application/json"
            facts["body"] = json.loads(response.body, object_hook=self._described) if is_json else response.body
        if method != "GET":
            facts |= self._effects()
        elif response.status == 200 and not re.search("recurse|keys", target):
            facts["the index is ModifyIndex"] = response.fields.get("x-consul-index") == str(current)
        return facts

    def _described(self, entry: dict[str, Any]) -> dict[str, Any]:
        for name in ("CreateIndex", "ModifyIndex"):
            entry = entry | {name: self._producers.setdefault(entry[name], f"of request {self._sent}")}
        return entry

    def _effects(self) -> dict[str, object]:
        response = request(self.port, "/v1/kv/?recurse")
        entries = {each["Key"]: each for each in (response.json if response.status == 200 else ())}
        self._stale |= {key: each["ModifyIndex"] for key, each in self.entries.items() if each != entries.get(key)}
        self.entries = entries
        facts: dict[str, object] = {"entries": [self._described(each) for each in entries.values()]}
        for prefix in ("", "app/", "app/a/", "db"):
            response = request(self.port, f"/v1/kv/{prefix}?recurse")
            index = int(response.fields["x-consul-index"])
            before, had_keys = self._listings.get(prefix, (0, False))
            if had_keys:  # In Consul, the index of a prefix without keys may rise with each write elsewhere.
                facts[f"the index of {prefix!r}"] = "rose" if index > before else "fell" if index < before else "stayed"
            self._listings[prefix] = (index, response.status == 200)
        return facts


class DifferentialTests(ServeCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)
        self.serve(*EXPOSING)
        self.theirs, self.ours = Store(start_consul(self, node=HOST)), Store(self.port)
        self.needed: set[str] = set()

    def differences(self, method: str, target: str, value: bytes = b"new", content_type: str = "") -> list[str]:
        """Send a request to both, and return the differences that are not deliberate."""
        body, fields = value if method == "PUT" else None, {"Content-Type": content_type} if content_type else {}
        theirs, ours = (store.send(method, target, body, fields) for store in (self.theirs, self.ours))
        names = sorted(theirs.keys() | ours.keys()) if theirs["status"] == ours["status"] else ["status"]
        differing = [name for name in names if theirs.get(name) != ours.get(name)]
        subject = f"{method} {target} {theirs['status']}"
        lines = [f"{subject} {name}: {theirs.get(name)!r} | {ours.get(name)!r}" for name in differing]
        excuses = {line: {pattern for pattern in _DIFFERENCES if re.fullmatch(pattern, line)} for line in lines}
        self.needed.update(*excuses.values())
        return [line for line in lines if not excuses[line]]

    def test_answers(self) -> None:
        """Random and unusual requests have equal answers and effects, apart from the listed differences."""
        for seed in range(3):
            random, history = Random(seed), [f"seed {seed}"]
            for _ in range(150):
                method, target = random_request(random, sorted(self.theirs.entries))
                arguments = (method, target, random.choice(_VALUES), random.choice(_CONTENT_TYPES))
                history.append(repr(arguments))
                if found := self.differences(*arguments):
                    self.fail("\n".join(history + found))
        found = []
        for line in _UNUSUAL:
            for store in (self.theirs, self.ours):  # After a deliberate difference, their keys may differ.
                store.send("DELETE", "?recurse", None, {})
                store.send("PUT", "app/a", b"old", {})
            found += self.differences(*line.split(" "))
        for size in (512 << 10, (512 << 10) + 1):
            found += self.differences("PUT", "app/large", bytes(size))
        # Consul closes the connection after this request's first line. A body that arrives then causes a reset.
        found += self.differences("PUT", "app/%zz", b"")
        if found:
            self.fail("\n".join(found))
        self.assertEqual(self.needed, set(_DIFFERENCES))


class CommandLineTests(ConsulCommandCase):
    def modify_index(self, key: str) -> int:
        (index,) = re.findall(r"ModifyIndex +(\d+)", self.consul(f"kv get -detailed {key}"))
        return int(index)

    def test_commands(self) -> None:
        """``consul kv`` works over TLS with the token, and neither reads nor writes without the token."""
        self.serve_securely(*EXPOSING)
        self.put_all({"app/a": "one", "other": "hidden"})
        for token in ("", "wrong"):
            for line in ("get app/a", "get -keys", "export", "put app/a two", "delete -recurse app/"):
                self.assertIn("403", self.consul(f"kv {line}", status=1, CONSUL_HTTP_TOKEN=token))
        self.variables["CONSUL_HTTP_TOKEN"] = TOKEN

        self.consul("kv put 'app/dir/café +1' two")
        self.consul("kv put -flags=7 -base64 db AP8=")
        self.consul("kv put app/empty")
        self.assertEqual(self.consul("kv get app/a"), "one\n")
        self.assertEqual(self.consul("kv get -recurse app/"), "app/a:one\napp/dir/café +1:two\napp/empty:\n")
        self.assertEqual(self.consul("kv get -keys").split(), ["app/", "db"])
        self.assertEqual(self.consul("kv get -keys app/").split(), ["app/a", "app/dir/", "app/empty"])
        self.consul("kv get app/missing", status=1)
        self.assertIn("403", self.consul("kv get other", status=1))

        index = self.modify_index("app/a")
        self.consul(f"kv put -cas -modify-index={index} app/a three")
        self.consul(f"kv put -cas -modify-index={index} app/a four", status=1)
        self.consul(f"kv delete -cas -modify-index={index} app/a", status=1)
        self.assertEqual(self.consul("kv get app/a"), "three\n")
        self.consul(f"kv delete -cas -modify-index={self.modify_index('app/a')} app/a")
        self.consul("kv delete app/empty")

        exported = self.consul("kv export")
        values = {each["key"]: each["value"] for each in json.loads(exported)}
        self.assertEqual(values, {"app/dir/café +1": "dHdv", "db": "AP8="})
        self.consul("kv delete -recurse")
        self.assertEqual(self.tkv("get", "", "--prefix").split(), ["other", "hidden"])
        self.path("exported").write_text(exported)
        self.consul("kv import @exported")
        self.assertEqual(self.consul("kv export"), exported)
        self.assertEqual(self.consul("lock app/lock echo held"), "held\n")

    def watch(self, name: str, *options: str) -> Path:
        """Start ``consul watch``, and return the file to which it appends each result as a line."""
        path = self.path(name)
        with path.open("wb") as output:
            command = [program("consul"), "watch", *options, "-shell=false", "/bin/cat"]
            process = subprocess.Popen(command, env=self.variables, stdin=subprocess.DEVNULL, stdout=output)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return path

    def test_watch(self) -> None:
        """``consul watch`` follows the changes of both ``consul`` and ``tkv``, which share the keys' history."""
        self.serve(*EXPOSING)
        self.consul("kv put app/a one")
        first = self.modify_index("app/a")
        key = self.watch("key", "-type=key", "-key=app/a")
        prefix = self.watch("prefix", "-type=keyprefix", "-prefix=app/")

        def results(path: Path) -> list[dict[str, str]]:
            decoded = [json.loads(line) or [] for line in path.read_text().split("\n")[:-1]]
            lists = [each if isinstance(each, list) else [each] for each in decoded]
            return [{each["Key"]: b64decode(each["Value"]).decode() for each in entries} for entries in lists]

        states: list[dict[str, str]] = []

        def expect(**values: str) -> None:
            states.append({f"app/{name}": value for name, value in values.items()})
            own = [{name: state[name] for name in state.keys() & {"app/a"}} for state in states]
            changes = [state for state, _ in groupby(own)]
            until(f"the watches have {states}", lambda: (results(key), results(prefix)) == (changes, states))

        expect(a="one")
        self.consul("kv put app/a two")
        expect(a="two")
        self.consul("kv put app/a two")
        self.consul("kv put db elsewhere")
        self.tkv("put", "app/b", "new")
        expect(a="two", b="new")
        self.assertEqual(self.tkv("get", "app/a").split(), ["app/a", "two"])
        self.assertEqual(re.findall(r"\b(?:one|two)\b", self.tkv("history", "app/a")), ["two", "one"])
        self.tkv("revert", "--prefix", "app/", f"--to={first}", "--yes")
        expect(a="one")
        self.consul("kv delete app/a")
        expect()


class PyConsulTests(ServeCase):
    def test_keys(self) -> None:
        """py-consul reads, writes, and waits for changes, also for one during a restart of the agent."""
        (self.server,) = self.start(TwistedkvProcess)
        self.serve(*EXPOSING)
        kv = self.py_consul().kv
        index, missing = kv.get("app/a")
        self.assertIsNone(missing)
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(self.py_consul().kv.get, "app/a", index=index, wait="1m")
            self.assertEqual([kv.put("app/a", b"\x00\xff", cas=0), kv.put("app/a", "late", cas=0)], [True, False])
            index, entry = waiting.result()
        self.assertEqual((entry["Value"], entry["ModifyIndex"]), (b"\x00\xff", int(index)))
        self.assertEqual(kv.get("app/a", index=index, wait="10ms"), (index, entry))
        self.assertEqual([kv.put("app/a", "é", cas=index), kv.delete("app/a", cas=index)], [True, False])
        self.assertTrue(kv.put("app/dir/b", None))
        self.assertEqual(kv.get("app/", keys=True, separator="/")[1], ["app/a", "app/dir/"])
        index, entries = kv.get("app/", recurse=True, consistency="consistent")
        self.assertEqual([each["Value"] for each in entries], ["é".encode(), None])

        self.kill_agent()
        self.tkv("del", "app/a")
        self.serve(*EXPOSING)
        later, remaining = kv.get("app/", recurse=True, index=index, wait="1m")
        self.assertEqual((int(later) > int(index), remaining), (True, entries[1:]))
        self.assertTrue(kv.delete("app/", recurse=True))
        self.assertIsNone(kv.get("app/", recurse=True)[1])
        self.assertRaises(consul.ACLPermissionDenied, kv.put, "other", "a")
