"""``tkv`` in a real locale with GBK."""

import os
import subprocess
import sys

from tests.support.programs import require
from tests.system.client.programs import ProgramCase


class GBKTests(ProgramCase):
    utf_8_mode = "0"

    def setUp(self) -> None:
        super().setUp()
        require("locale-gen", package="locales")  # The package has the sources that localedef reads.
        subprocess.run(["localedef", "-i", "zh_CN", "-f", "GBK", self.directory / "zh_CN.GBK"], check=True)

    def tkv(self, *arguments: str, stdin: str = "", **variables: str) -> bytes:
        """Run a command as it is typed in a terminal with GBK, and return its output."""
        variables = {"LOCPATH": str(self.directory), "LC_ALL": "zh_CN.GBK", "PYTHONUTF8": self.utf_8_mode, **variables}
        variables["TWISTEDKVCTL_ENDPOINTS"] = self.server.endpoint
        ended = subprocess.run(
            [sys.executable, "-m", "twistedkv.cli", *(word.encode("gbk") for word in arguments)],
            input=stdin.encode("gbk"),
            env=os.environb | {name.encode(): value.encode("gbk") for name, value in variables.items()},
            cwd=self.directory,
            capture_output=True,
            check=False,
        )
        self.assertEqual(ended.returncode, 0, ended)
        return ended.stdout

    def test_keys_are_utf_8_and_file_names_are_not(self) -> None:
        self.tkv("put", "商店/状态", "休息")
        said = self.tkv("txn", stdin='value("商店/状态") = "休息"\n\nput 商店/状态 "休息乗"\n\n\n')
        self.assertEqual(said.split()[0], b"SUCCESS")
        self.assertEqual(self.tkv("get", "--prefix", ""), "商店/状态\n休息乗\n".encode())
        self.assertIn("状态".encode("gbk"), self.tkv("ls", "商店"))
        completed = self.tkv(_TWISTEDKVCTL_COMPLETE="zsh", COMP_TEXT="tkv get 商店/")
        self.assertEqual(completed, "商店/状态\n".encode("gbk"))
        self.tkv("export", "商店/", "-o", "商店.json")
        self.assertIn("商店.json".encode("gbk"), os.listdir(bytes(self.directory)))

    def test_program_gets_text_in_the_encoding_of_the_locale(self) -> None:
        said = self.tkv("lock", "商店", "--", "sh", "-c", 'echo "$0" "${ETCD_LOCK_KEY%/*}"', "状态")
        self.assertEqual(said, "状态 商店\n".encode("gbk"))

    def test_prefix_of_variables(self) -> None:
        self.tkv("put", "商店/port", "80")
        self.assertEqual(self.tkv("run", "--env", "商店/", "--", "sh", "-c", "echo $PORT"), b"80\n")

    def test_locale_c_converts_nothing(self) -> None:
        self.tkv("put", "开关", "状态", LC_ALL="C")
        self.assertEqual(self.tkv("get", "--prefix", ""), "开关\n状态\n".encode("gbk"))


class UTF8ModeTests(GBKTests):
    """Python ignores the locale in this mode, which is the default since 3.15."""

    utf_8_mode = "1"
