"""Compiles the modules of the hot path with mypyc. ``pyproject.toml`` lists them.

This file is the build hook that hatchling runs for ``HATCH_BUILD_HOOKS_ENABLE=1 pip install .``, and has two commands
for developers. None of them writes a library beside the sources, where it would hide later edits.

hatch-mypyc is not used because it has had no release since 2023.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tomllib
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

if TYPE_CHECKING:
    from setuptools import Extension

ROOT = Path(__file__).resolve().parents[1]
_HATCH = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]
MODULES: list[str] = _HATCH["build"]["targets"]["wheel"]["hooks"]["custom"]["modules"]

_LIBRARY = "twistedkv._compiled"  # This library has the code of all modules, so that they call each other directly.
_MYPY_OPTIONS = (
    "--follow-imports=silent",  # other modules need optional packages for their types
    "--no-warn-unused-ignores",  # which are needed depends on the versions of the dependencies
)
_WITHOUT_COMPILER = "To install twistedkv without compiling it, unset HATCH_BUILD_HOOKS_ENABLE."


class BuildError(Exception):
    """The modules could not be compiled. The message says what to do."""


def translate(directory: Path) -> list[Extension]:
    """Write the modules' C code to ``directory``. That needs no C compiler.

    Raises:
        BuildError: mypyc has refused a module.
    """
    from mypyc.build import mypycify

    arguments = [*_MYPY_OPTIONS, f"--cache-dir={directory / 'cache'}", *MODULES]
    try:
        with chdir(ROOT):
            extensions = mypycify(
                arguments, opt_level="2", debug_level="0", group_name=_LIBRARY, target_dir=str(directory / "c")
            )
    except SystemExit:
        raise BuildError("mypyc cannot translate the modules that pyproject.toml lists; see its messages.") from None
    for extension in extensions:
        # mypyc turns warnings into errors, and each release of a compiler has new warnings.
        extension.extra_compile_args = [*extension.extra_compile_args, "-Wno-error"]
    return extensions


def build(extensions: list[Extension], directory: Path) -> dict[Path, str]:
    """Compile the extensions in ``directory``, unless they are there and up to date.

    Returns:
        Each library, with its path in the package.

    Raises:
        BuildError: the C compiler is missing or has failed, or its result does not work.
    """
    from setuptools import Distribution
    from setuptools.errors import BaseError, CCompilerError

    command = Distribution({"ext_modules": extensions}).get_command_obj("build_ext")
    command.build_lib = str(directory / "lib")
    command.build_temp = str(directory / "objects")
    command.ensure_finalized()
    try:
        command.run()
    except (BaseError, CCompilerError, OSError) as error:
        raise BuildError(
            f"{error}\nThe C compiler has failed. Install gcc and Python's headers, such as python3.14-dev."
        ) from None
    libraries = {each: each.relative_to(command.build_lib).as_posix() for each in map(Path, command.get_outputs())}
    _check_imports(libraries)
    return libraries


def _check_imports(libraries: dict[Path, str]) -> None:
    """Import the compiled modules in another process. mypyc accepts some classes that crash when they are created."""
    names = [path.removesuffix(".py").replace("/", ".") for path in MODULES]
    with TemporaryDirectory() as scratch:
        shutil.copytree(ROOT / "twistedkv", Path(scratch, "twistedkv"))
        for library, path in libraries.items():
            shutil.copy(library, Path(scratch, path))
        importing = (sys.executable, "-X", "faulthandler", "-c", f"import {', '.join(names)}")
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
        if subprocess.run(importing, cwd=scratch, env=environment, check=False).returncode:
            raise BuildError("The compiled modules cannot be imported; see the traceback.")


class CompilingHook(BuildHookInterface):
    """Adds the compiled modules to the wheel. Python prefers them to the sources, which stay in it."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            sys.exit(f"An editable install cannot be compiled. {_WITHOUT_COMPILER}")
        self._scratch = TemporaryDirectory(prefix="twistedkv-compiling-")
        directory = Path(self._scratch.name)
        try:
            libraries = build(translate(directory), directory)
        except BuildError as error:
            self._scratch.cleanup()
            sys.exit(f"{error}\n{_WITHOUT_COMPILER}")
        build_data["force_include"].update({str(library): path for library, path in libraries.items()})
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()


def copy_checkout(copy: Path, libraries: dict[Path, str]) -> None:
    """Replace ``copy`` by the files of the checkout that git does not ignore, and add the libraries."""
    listing = ("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    names = os.fsdecode(subprocess.run(listing, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout).split("\0")
    sources = {ROOT / name: name for name in names if (ROOT / name).is_file()}
    if copy.exists():
        shutil.rmtree(copy)
    for source, name in (sources | libraries).items():
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(source, copy / name)  # with its time, so that make installs nothing again
    for shared in (".git", ".venv"):
        (copy / shared).symlink_to(ROOT / shared)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.compiling")
    parser.add_argument(
        "command",
        choices=("check", "copy"),
        help="check: only translate the modules to C. copy: make a compiled copy of the checkout in build/compiled.",
    )
    command = parser.parse_args().command
    directory = ROOT / "build" / "mypyc"
    try:
        extensions = translate(directory)
        if command == "copy":
            copy_checkout(ROOT / "build" / "compiled", build(extensions, directory))
    except BuildError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
