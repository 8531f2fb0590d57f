"""Lists the extras, describes the package, and adds compiled code to it. All other settings are in pyproject.toml.

QUORATE_BUILD selects the build: default (also if it is unset), full or interpreted. See
docs/install.md#builds.
"""

import os
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

from setuptools import Distribution, setup
from setuptools.command.build_py import build_py

sys.path.insert(0, str(Path(__file__).parent / "src"))
from quorate.common import extras

BUILD = os.environ.get("QUORATE_BUILD") or "default"
if BUILD not in ("default", "full", "interpreted"):
    sys.exit(f"QUORATE_BUILD is {BUILD!r}, expected default, full or interpreted")
SCRIPT = str(Path(__file__).parent / "scripts" / "compile.py")
script = runpy.run_path(SCRIPT)
COMPILES = BUILD != "interpreted" and not script["missing_compiler"]()
TOOLS = [line for line in script["TOOLS"].read_text().splitlines() if not line.startswith("#")]


class BuildPackage(build_py):
    """Copies the sources, and compiles the build. An editable installation gets it in the clone."""

    def run(self) -> None:
        super().run()
        package = script["SOURCES"] if self.editable_mode else Path(self.build_lib, "quorate")
        if not self.editable_mode:
            # An earlier wheel may have left another build.
            shutil.rmtree(package / "_compiled", ignore_errors=True)
        if BUILD != "interpreted":
            subprocess.run([sys.executable, SCRIPT, BUILD, package], check=True)


class Package(Distribution):
    """Gives a wheel with compiled code the tag of its platform."""

    def has_ext_modules(self) -> bool:
        return COMPILES


def description() -> str:
    """Return the README without its images, comments and links, whose targets exist only in the repository."""
    text = (Path(__file__).parent / "README.md").read_text(encoding="utf-8")
    text = re.sub(r"(?m)^!?\[[^]]+\]\([^)]+\)\n\n|<!--.*?-->", "", text)
    return re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", text)


setup(
    long_description=description(),
    long_description_content_type="text/markdown",
    extras_require={name: extras.requirements(*groups) for name, groups in extras.EXTRAS.items()},
    # An isolated build installs these first.
    setup_requires=TOOLS if COMPILES else [],
    cmdclass={"build_py": BuildPackage},
    distclass=Package,
)
