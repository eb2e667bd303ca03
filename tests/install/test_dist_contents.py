"""The packages of ``make dist`` have the files of the project, and no others."""

import re
import subprocess
import tarfile
from zipfile import ZipFile

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.install.dist import COMPILED_WHEEL, PLAIN_WHEEL, SOURCE_ARCHIVE, built


def tracked(*paths: str) -> set[str]:
    """The files that git tracks at these paths."""
    listing = subprocess.check_output(("git", "ls-files", "-z", "--", *paths), cwd=ROOT, text=True)
    return set(listing.split("\0")[:-1])


def files_of(wheel: str) -> set[str]:
    """The files in a wheel of ``dist/``."""
    with ZipFile(built(wheel)) as archive:
        return {each.filename for each in archive.infolist() if not each.is_dir()}


class ContentsTests(SynchronousTestCase):
    def test_source_archive_has_only_tracked_files(self) -> None:
        """The source archive has what git tracks, except the files for CI.

        So it has no keys, data or caches of the checkout.
        """
        with tarfile.open(built(SOURCE_ARCHIVE)) as archive:
            files = {name.partition("/")[2] for name in archive.getnames()}
        self.assertEqual(files ^ tracked(":!.ci", ":!.github"), {"PKG-INFO"})

    def test_plain_wheel_has_tracked_files_and_manual(self) -> None:
        """The package in the plain wheel has the tracked files and the pages of the manual."""
        manual = {f"twistedkv/cli/manual/{page}" for page in tracked("docs", ":!docs/images")}
        package = {name for name in files_of(PLAIN_WHEEL) if name.startswith("twistedkv/")}
        self.assertEqual(package ^ (tracked("twistedkv") | manual), set())

    def test_compiled_wheel_adds_only_libraries(self) -> None:
        """The compiled wheel has the files of the plain wheel, and shared libraries."""
        sources = {name for name in files_of(COMPILED_WHEEL) if not name.endswith(".so")}
        self.assertEqual(sources ^ files_of(PLAIN_WHEEL), set())

    def test_no_package_has_a_tag_that_pypi_refuses(self) -> None:
        """``dist/`` has only the three packages, so all of it can be uploaded."""
        packages = {built(pattern) for pattern in (SOURCE_ARCHIVE, PLAIN_WHEEL, COMPILED_WHEEL)}
        self.assertEqual(set((ROOT / "dist").iterdir()), packages)

    def test_description_has_only_absolute_links(self) -> None:
        """A package index shows the description without the files of the checkout."""
        with ZipFile(built(PLAIN_WHEEL)) as archive:
            (name,) = (each for each in archive.namelist() if each.endswith(".dist-info/METADATA"))
            targets = re.findall(r"\]\(([^)]*)\)", archive.read(name).decode())
        self.assertEqual({target.partition(":")[0] for target in targets}, {"https"})
