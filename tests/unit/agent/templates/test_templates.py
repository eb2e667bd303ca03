"""Templates and their filters."""

import base64
import io
import json
import os
import subprocess
from contextlib import redirect_stderr
from pathlib import Path

import yaml
from hypothesis import given, settings
from hypothesis import strategies as st
from jinja2 import Environment
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from twistedkv.agent.errors import CommandError
from twistedkv.agent.templates import Template, TemplateFunctions
from twistedkv.client import Instance, instances_in

_TEXT = st.text(st.characters(codec="utf-8", exclude_characters="\0\ufeff") | st.sampled_from("'\"\\$`\n\r #:\x85"))
_WORDS = _TEXT | st.sampled_from(["no", "1.10", "~", "- a", "a: b", "$(echo a)", "a...\n", "a b " * 100])
_DATA = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | _WORDS,
    lambda inner: st.lists(inner) | st.dictionaries(_WORDS, inner),
    max_leaves=8,
)


class _Case(SynchronousTestCase):
    def setUp(self) -> None:
        self.file = Path(self.mktemp())
        self.template = Template(self.file)
        self.keys = {b"s/a": b"1", b"s/b": b"2", b"nul": b"a\0", b"binary": b"\xff", b"services/web/1": b"b:1"}
        self.keys |= {b"services/web/2": b'{"Addr": "a:2", "Tags": ["v2"]}', b"services/web/3": b"{"}
        self.skipped: list[bytes] = []

    def read(self, name: bytes, is_prefix: bool) -> dict[bytes, bytes]:
        return {key: value for key, value in self.keys.items() if key == name or (is_prefix and key.startswith(name))}

    def find(self, service: str) -> list[Instance]:
        pairs = self.read(f"services/{service}/".encode() if service else b"services/", True)
        return instances_in(pairs.items(), lambda key, _: self.skipped.append(key))

    def render(self, source: str, encoding: str = "utf-8") -> str:
        self.file.write_bytes(source.encode(encoding))
        return self.template.render(TemplateFunctions(self.read, self.find)).decode(errors="surrogateescape")


class TemplateTests(_Case):
    def test_prefix_without_its_slash(self) -> None:
        """There is one warning, however often the template is rendered."""
        self.keys |= {b"shop/a": b"1", b"shop-eu/a": b"2"}
        with redirect_stderr(io.StringIO()) as said:
            for prefix in ("shop/", "shop", "shop"):
                self.render(f'{{{{ keys("{prefix}") | length }}}}')
        (line,) = said.getvalue().splitlines()
        self.assertIn("shop-eu/a", line)

    def test_functions(self) -> None:
        """A template gets keys, defaults, prefixes and instances, without the malformed ones."""
        source = """[{{ key("s/a") }}, {{ key("none", 7) }}, {{ keys("s/") | json }},
            {{ service("web") | map(attribute="port") | json }},
            {{ (service("web", "v2") | json | from_json)[0].port }},
            {{ services().web | length }}, {{ service("none") | json }}]"""
        self.assertEqual(json.loads(self.render(source)), [1, 7, {"a": "1", "b": "2"}, [2, 1], 2, 2, []])
        self.assertEqual(set(self.skipped), {b"services/web/3"})

    def test_unknown_field(self) -> None:
        """The error for a field of consul-template names those that exist."""
        error = self.assertRaises(CommandError, self.render, "{{ service('web')[0].Address }}")
        self.assertRegex(str(error), "Address.*address, host")

    def test_nothing(self) -> None:
        """A condition without ``else`` may give nothing."""
        self.assertEqual(self.render("a{{ 1 if key('s/a') == '2' }}b"), "ab")

    def test_files_from_windows(self) -> None:
        """A byte order mark is dropped, and the line ends stay."""
        for encoding in ("utf-8-sig", "utf-16"):
            self.assertEqual(self.render("ü\r\n{% if 1 %}\r\nb\r\n{% endif %}\r\n", encoding), "ü\r\nb\r\n")
        self.assertRaises(CommandError, self.render, "ü", "latin-1")

    def test_errors(self) -> None:
        """A fault in a template, or a step out of the sandbox, is one line with the line's number."""
        faults = ["1 +", "1 / 0", "1 | none", "key('none')", "key('')", "key('nul')", "key('binary')", "key(typo)"]
        faults += ["typo", "typo | json", "[typo] | yaml", "typo | shell", "'{' | from_json", "range(10**9)"]
        faults += ["keys('s/').items", "keys('s/').values | shell", "service('web') | map(attribute='port')"]
        faults += ["key.__self__", "''.__class__", "service('web')[0].parse.__globals__"]
        for source in [*(f"{{{{ {each} }}}}" for each in faults), f"{{% include '{self.file}' %}}"]:
            error = self.assertRaises(CommandError, self.render, f"a\n{source}\nb")
            self.assertRegex(str(error), rf"\A{self.file}:2: .+\Z")

    @slow
    @settings(max_examples=60)
    @given(_DATA)
    def test_json_and_yaml(self, data: object) -> None:
        """Parsers read the same data that went into the filters."""
        self.keys[b"k"] = json.dumps(data).encode()
        self.assertEqual(json.loads(self.render("{{ key('k') | from_json | json }}")), data)
        text = self.render("a:\n  b: {{ key('k') | from_json | yaml }}\n  c: 1\n")
        self.assertEqual(yaml.safe_load(text), {"a": {"b": data, "c": 1}})

    @settings(max_examples=40)
    @given(_WORDS)
    def test_shell(self, text: str) -> None:
        """A shell reads a value as one word."""
        self.keys[b"k"] = text.encode()
        script = self.render("printf '<%s>' {{ key('k') | shell }}")
        self.assertEqual(subprocess.check_output(["sh", "-c", script]).decode(), f"<{text}>")

    def test_comma_and_underscore(self) -> None:
        """A tag with a comma is one tag."""
        self.keys[b"services/my_shop/1"] = b'{"Addr": "a:1", "Tags": ["a,b"]}'
        source = "{{ service('my_shop', 'a,b') | length }}{{ service('my_shop', 'a') | length }}"
        self.assertEqual(self.render(source), "10")

    def test_names_of_services(self) -> None:
        """Case does not matter, and a name or tag that nothing can have is an error, also after ``services()``."""
        self.keys[b"services/by.hand/1"] = b"a:1"
        for first in ("", "{% set _ = services() %}"):
            self.assertEqual(
                self.render(first + "{{ service('Web') | length }}{{ service('by.hand') | length }}"), "21"
            )
            for arguments in ("'web|passing'", "'v2.web'", "'web@dc1'", "'web/'", "'web '", "none", "'web', ['v2']"):
                self.assertRaises(CommandError, self.render, f"{first}{{{{ service({arguments}) }}}}")

    def test_instances_have_meta_and_weight(self) -> None:
        """``meta`` and ``weight`` are attributes of an instance, and fields of its JSON."""
        self.keys[b"services/db/1"] = Instance("db", "a:1", meta={"zone": "b"}, weight=3).encoded()
        self.assertEqual(self.render("{% set db = service('db')[0] %}{{ db.meta.zone }} {{ db.weight }}"), "b 3")
        (found,) = json.loads(self.render("{{ service('db') | json }}"))
        self.assertEqual((found["meta"], found["weight"]), ({"zone": "b"}, 3))

    def test_env(self) -> None:
        """An empty variable is set, and a missing one needs a default."""
        self.patch(os, "environ", {"A": "1", "EMPTY": ""})
        self.assertEqual(self.render("{{ env('A') }},{{ env('EMPTY', 2) }},{{ env('B', 3) }}"), "1,,3")
        self.assertIn("'B'", str(self.assertRaises(CommandError, self.render, "{{ env('B') }}")))

    def test_base64(self) -> None:
        """Any bytes go through both filters unchanged, and decoding takes the usual variants."""
        for data in (b"", "ü\r\n".encode(), b"\xef\xbb\xbfmarked", bytes(range(256))):
            self.keys[b"b/k"] = data
            self.assertEqual(self.render("{{ key('b/k') | base64 }}"), base64.b64encode(data).decode())
            self.assertEqual(self.render("{{ keys('b/').k | base64 }}"), base64.b64encode(data).decode())
            for text in (base64.encodebytes(data), base64.urlsafe_b64encode(data).rstrip(b"=")):
                self.keys[b"k"] = text
                self.assertEqual(self.render("{{ key('k') | from_base64 }}").encode(errors="surrogateescape"), data)
        for wrong in ("'a' | from_base64", "'a!bc' | from_base64", "'/w==' | from_base64 | json", "[1] | base64"):
            self.assertRaises(CommandError, self.render, f"{{{{ {wrong} }}}}")

    def test_binary_value_as_text(self) -> None:
        """Every other use of a binary value is an error that names the key."""
        for use in ("", "| json", "| int", "| default(1)", "~ 'a'", "== 'a'", "| shell", "| length", "and 1"):
            error = self.assertRaises(CommandError, self.render, f"{{{{ key('binary') {use} }}}}")
            self.assertIn("value of binary", str(error))

    def test_errors_quote_no_value(self) -> None:
        """Neither a value nor a part of it is in a message; the template's own words are."""
        for secret in ("db://shop:sesame@a/b", 'it\'s "sesame"', "a'sesame" * 100):
            self.keys[b"k"] = secret.encode()
            for fault in (
                *("{}[k]", "{}[k[2:]]", "[].index(k)", "{}.pop(k)", "k | from_json", "k | from_base64", "k + 1"),
                *("service(k)", "env(k)", "key(k)", "[1] | map(k) | list", "'{:{}}'.format(1, k)"),
            ):
                error = self.assertRaises(CommandError, self.render, f"{{% set k = key('k') %}}{{{{ {fault} }}}}")
                self.assertNotIn("sesame", str(error))
        self.assertIn("'adress'", str(self.assertRaises(CommandError, self.render, "{{ service('web')[0].adress }}")))


class StoredValueTests(_Case):
    """A template writes the stored values, or fails."""

    def evaluate(self, expression: str, stored: str) -> str:
        """Write an expression in which ``k`` is a key's value."""
        self.keys[b"k"] = stored.encode()
        return self.render(f"{{% set k = key('k') %}}{{{{ {expression} }}}}")

    def assert_refused(self, expression: str, stored: str) -> None:
        error = self.assertRaises(CommandError, self.evaluate, expression, stored)
        self.assertNotIn(stored or "\0", str(error).removeprefix(str(self.file)))

    def test_numbered_keys(self) -> None:
        """Numbers in names are ordered by their value at any depth, also by the filters that sort."""
        names = ["0", "2/x", "2/y/9", "2/y/10", "10/x", "11", "B", "c-9", "c-10", "c/1"]
        self.keys = {f"r/{name}".encode(): b"" for name in sorted(names)}
        for order in ("", "| select", "| reverse | sort", "| dictsort | map('first')"):
            self.assertEqual(self.evaluate(f"keys('r/') {order} | join(' ')", "").split(), names)

    def test_versions_as_names(self) -> None:
        self.keys = {b"v/3.10": b"", b"v/3.9": b""}
        self.assertEqual(self.evaluate("keys('v/') | sort | join(' ')", ""), "3.9 3.10")

    def test_order_of_values(self) -> None:
        self.keys |= {b"s/a": b"10", b"s/b": b"9"}
        self.assertEqual(self.evaluate("keys('s/').values() | max", ""), "10")
        self.assertEqual(self.evaluate("[k > key('s/b'), '9' >= k, k <= 'a']", "10"), "[true, false, true]")
        for less, greater in ("0.25", "0.5"), ("-20", "-1"), ("0.25s", "0.5s"), ("10:00.25Z", "10:00.5Z"):
            self.assertEqual(self.evaluate(f"[k, '{less}'] | max", greater), greater)

    def test_int_and_float(self) -> None:
        for expression, stored, expected in (
            ("k | int * 2", "500\n", "1000"),
            ("k | int", "-08.0", "-8"),
            ("k | int", "9007199254740993", "9007199254740993"),
            ("k | int(base=16)", "0x1f", "31"),
            ("k | int(7)", "2,000", "7"),
            ("(k | int / 2) | int", "5", "2"),
            ("k | float", "2.5e3", "2500.0"),
            ("k | float(default=0)", "", "0"),
        ):
            self.assertEqual(self.evaluate(expression, stored), expected)
        for stored in ("2,000", "", "10s", "nan", "inf", "1e999", "0x10"):
            for expression in ("k | int", "k | float", "[k] | map('int') | sum"):
                self.assert_refused(expression, stored)
        for expression, stored in ("k | int", "2.5"), ("k | from_json | int", "2.5"), ("k | from_json | int", "null"):
            self.assert_refused(expression, stored)

    def test_json_spelling(self) -> None:
        """On every way into the output, a value is spelled as in JSON, and a bare null is refused."""
        for way in (
            *("V", "'' ~ V", "[V] | join", "[{'a': V}] | join(attribute='a')", "['', ''] | join(V)", "V | string"),
            *("[V] | map('string') | first", "'%s' | format(V)", "'%(a)s' | format(a=V)", "'%s' % V", "'%s' % (V,)"),
            *("'%(a)s' % {'a': V, 'b': none}", "'{}'.format(V)", "'{0[0]}'.format([V])", "'{a}'.format_map({'a': V})"),
            *("V | trim", "V | lower", "V | safe", "'-' | replace('-', V)", "V | center(1)"),
        ):
            expression = way.replace("V", "(k | from_json)")
            for stored in ("false", "1.10", "1e3", "0.12345678901234567890", '[true, null, "a"]', '{"a": false}'):
                self.assertEqual(self.evaluate(expression, stored), stored, way)
            self.assertRaises(CommandError, self.evaluate, expression, "null")

    def test_json_spelling_in_encodings(self) -> None:
        for expression, expected in (
            ("(k | from_json).a | shell", "false"),
            ("(k | from_json).a | base64 | from_base64", "false"),
            ("(k | from_json).a | urlencode", "false"),
            ("k | from_json | urlencode", "a=false"),
            ("k | from_json | items | urlencode", "a=false"),
            ("dict(k | from_json, b=none) | xmlattr", ' a="false"'),
            ("k | from_json | pprint", '{"a": false}'),
            ("k | from_json | tojson", '{"a": false}'),
        ):
            self.assertEqual(self.evaluate(expression, '{"a": false}'), expected)

    def test_json_numbers_keep_their_value(self) -> None:
        self.assertEqual(self.evaluate("(k | from_json) * 2 ~ ' ' ~ 7 % 4", "1.50"), "3.0 3")
        self.assertEqual(self.evaluate("(k | from_json) == 0.1", "0.10000000000000001"), "true")
        self.assertEqual(self.evaluate("k | from_json | int", "1e3"), "1000")
        self.assert_refused("k | from_json | json", "1e400")

    def test_text_as_another_type(self) -> None:
        for expression, stored in (
            *((each, "500") for each in ("k * 2", "2 * k", "k | round", "k > 1")),
            ("k | last", '["a", "b"]'),
            ("k | join(',')", '["a", "b"]'),
            ("k == typo", "abc"),
            ("typo | items | list", "abc"),
        ):
            self.assert_refused(expression, stored)
        self.patch(os, "environ", {"A": "500"})
        self.assert_refused("env('A') * 2", "500")

    def test_text_as_text(self) -> None:
        for expression, stored, expected in (
            ("k or 'b'", "", "b"),
            ("k or 'b'", "0", "0"),
            ("k + '.0'", "1", "1.0"),
            ("k in [true, 'true']", "true", "true"),
            ("'k' in keys('') | map('first')", "", "true"),
            ("'%d' % (k | from_json) ~ '{:d}'.format(true) ~ '%d' | format(false)", "true", "110"),
            ("'%(a)s' | format(**(k | from_json))", '{"a": 1, "b": null}', "1"),
            ("k | trim(none) | replace('a', 'b', none)", " a ", "b"),
            ("('<b>{}' | safe).format(k)", "<", "<b>&lt;"),
            ("k == 'false' and k != ''", "false", "true"),
            ("k | default('b', true)", "0", "0"),
            ("k | default('b', true)", "", "b"),
            ("k + ':' + k ~ k", "80", "80:8080"),
            ("k is iterable and k is string", "a", "true"),
            ("k.split(',') | join(' ')", "a,b", "a b"),
            ("k | indent(1) | truncate(9) | wordwrap", "1\n2", "1\n 2"),
            ("service('web', k) | length", "0", "0"),
        ):
            self.assertEqual(self.evaluate(expression, stored), expected)


class LineTests(_Case):
    def test_mixed_line_ends(self) -> None:
        """Each line keeps its own end."""
        lines = ["a", "{% if 1 %}", "b{# c", "#}", "{{ 1 -}}", "d", "  {% endif %}", "{% raw %}e", "{% endraw %}f"]
        written = {0: "a", 3: "b", 5: "1d", 7: "e", 8: "f"}
        for usual, other in ("\n", "\r\n"), ("\r\n", "\n"):
            for odd in range(len(lines)):
                ends = [other if index == odd else usual for index in range(len(lines))]
                expected = "".join(text + ends[index] for index, text in written.items())
                self.assertEqual(self.render("".join(map(str.__add__, lines, ends))), expected)

    def test_lines_with_text(self) -> None:
        """A line with text keeps its end, as in Jinja2's manual."""
        for source in (
            "a{% if 1 %} b{% endif %}\nc{% if 0 %} d{% endif %}\ne\n",
            "a:\n  {% if 1 %}b: 1{% endif %}\n  {# why #}c: {{ 2 }}{# why #}\nd",
            "{% for n in 1, 2 %}{{ n }}{% endfor %}\nb",
            "echo {% raw %}${#a} {% if %}{% endraw %}\nb",
            "{{ '%}\n' }}{% if '%}\n'\n %}{% endif %}\nb",
            "a {% if 1 -%}\n b {% endif +%}\nc {#- d -#}\ne",
            "a {\n{%- for n in 1, 2 %}\n  {{ n }};\n{%- endfor %}\n}\n",
            "{%- for n in 1, 2 %}\n{{ n }}\n{%- endfor %}\nb",
            "{% for n in 1, 2 %}\n  {{ n }}{% if n > 1 %}!{% else %}?{% endif %}{% endfor %}\nb",
            "{% for n in 1, 2 %}\n{{ n }}{% else %}none{% endfor %}\nb",
        ):
            expected = Environment(keep_trailing_newline=True).from_string(source).render()
            self.assertEqual(self.render(source), expected)
            self.assertEqual(self.render(source.replace("\n", "\r\n")), expected.replace("\n", "\r\n"))

    def test_lines_with_only_tags(self) -> None:
        """A line that writes nothing vanishes whole."""
        for line in (
            "  {% if 1 %}{% endif %}",
            "\t{# a\nb #}",
            "{% set a =\n1 %}{# c #}",
            "{% set a %}text{% endset %}",
            "{% macro m(a=1) %}\ntext{% endmacro %}",
            "{% if 1 -%}\n{% endif %}",
            "{% include 'no' ignore missing %}\n{%- set a = 1 %}",
        ):
            self.assertEqual(self.render(f"a\n{line}\n  b\n"), "a\n  b\n", line)

    def test_loops_without_more_lines(self) -> None:
        """Rounds that end their own lines get no further line end, nor do those that are joined by a sign."""
        self.assertEqual(self.render("{% for n in 1, 2 %}\n{{ n }}\n{% else %}none{% endfor %}"), "1\n2\n")
        self.assertEqual(self.render("{% for n in 1, 2 %}\n{{ n }}\n{%- endfor %}"), "12")
        self.assertEqual(self.render("{% for n in 1, 2 -%}\n{{ n }}{% endfor %}"), "12")

    def test_numbers_in_errors(self) -> None:
        """Errors have the line of the file."""
        for fault in ("{{ 1 / 0 }}", "{% nothing %}", "{{ ? }}", "{# a"):
            source = f"a{{% if 1 %}}\r\n{{% endif %}}\r\n{{% include 'no' ignore missing %}}\r\n{fault}"
            self.assertIn(f"{self.file}:4: ", str(self.assertRaises(CommandError, self.render, source)))


class IncludeTests(_Case):
    def write(self, name: str, source: str, encoding: str = "utf-8") -> Path:
        path = self.file.parent / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(source.encode(encoding))
        return path

    def test_include_import_extends(self) -> None:
        """Names are relative to the file that has them, and each file is decoded and can call the functions."""
        self.write("base", "<{% block body %}{% endblock %}>")
        self.write("macros", "{% macro a() %}{{ key('s/a') }}{% endmacro %}")
        self.write("parts/one", "{% import '../macros' as m %}{{ m.a() }}{% include 'two' %}")
        self.write("parts/two", "ü", "utf-16")
        source = "{% extends 'base' %}{% block body %}{% include 'parts/one' %}{% endblock %}"
        self.assertEqual(self.render(source), "<1ü>")

    def test_last_line(self) -> None:
        """A file that is included on a line of its own gives whole lines, with the template's line ends."""
        for part, expected in (("{{ n }}", "1\r\n"), ("{{ n }}\n", "1\r\n"), ("", "")):
            self.write("part", part)
            self.assertEqual(self.render("{% set n = 1 %}\r\n  {% include 'part' %}\r\nb"), f"{expected}b")

    def test_block_on_lines_of_its_own_gives_whole_lines(self) -> None:
        """A block on lines of its own gives whole lines, however the extending template writes it."""
        for block in ("{% block b %}{% endblock %}", "{%block b%}\nold\n{%endblock%}"):
            self.write("base", f"a\n{block}\nc\n")
            for body, expected in (("b", "b\n"), ("\nb\n", "b\n"), ("", "")):
                source = f"{{% extends 'base' %}}\n{{% block b %}}{body}{{% endblock %}}\n"
                self.assertEqual(self.render(source), f"a\n{expected}c\n")

    def test_errors(self) -> None:
        """An error names the included file and its line."""
        for fault in ("{{ 1 / 0 }}", "{% if %}", "{% include 'missing' %}", "{% include 'part' %}"):
            part = self.write("part", f"\n\n{fault}")
            self.assertIn(f"{part}:3: ", str(self.assertRaises(CommandError, self.render, "{% include 'part' %}")))

    def test_outside_of_the_directory(self) -> None:
        """Only a symbolic link leads to a file elsewhere."""
        outside = self.write("../outside", "text").resolve()
        for name in ("../outside", "a/../../outside", outside):
            self.assertRaises(CommandError, self.render, f"{{% include '{name}' %}}")
        self.file.with_name("link").symlink_to(outside)
        self.assertEqual(self.render("{% include 'link' %}"), "text")

    def test_until_edited(self) -> None:
        """A change of a used or a missing file counts once it has rested, also if it came before the wait."""
        clock = MemoryReactorClock()
        self.write("used", "")
        for name in ("used", "missing", self.file.name):
            self.render("{% include 'used' %}{% include 'missing' ignore missing %}")
            self.write("other", name)
            waiting = Deferred.fromCoroutine(self.template.until_edited(clock))
            clock.pump([1, 1, 1])
            for source in ("a", "ab"):
                self.write(name, source)
                clock.advance(1)
                self.assertNoResult(waiting)
            late = Deferred.fromCoroutine(self.template.until_edited(clock))
            clock.advance(1)
            self.successResultOf(waiting)
            self.successResultOf(late)


class SharedAddressTests(_Case):
    def test_address_is_listed_once_with_any_of_its_tags(self) -> None:
        """Metadata stays text, also if it looks like a template."""
        about = "{{ 1 }}\nsecond"
        for name in "xy":
            instance = Instance("db", "a:1", [name], meta={"about": about}, consul={"Node": "n1", "ID": name})
            self.keys[f"services/db/{name}".encode()] = instance.encoded()
        self.assertEqual(self.render('{{ service("db") | length }} {{ services().db | length }}'), "1 1")
        self.assertEqual(json.loads(self.render('{{ service("db", "y")[0].meta.about | json }}')), about)
