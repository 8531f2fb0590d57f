"""Lists the dependencies, and adds compiled code to the package. All other build settings are in pyproject.toml.

QUORATE_BUILD selects the build: default (also if it is unset), full or interpreted. See
docs/guides/operations.md#builds.
"""

import os
import platform
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

from setuptools import Distribution, setup
from setuptools.command.build_py import build_py

# docs/internals/dependencies.md gives the reasons, and requirements/runtime.txt the pins.
# No client of a service belongs here: pip would replace the version that a project tests with.
DEPENDENCIES = [
    "aiosmtpd>=1.4.6",
    "cramjam>=2.15",
    "dnspython>=2.7",
    "fastcrc>=0.5",
    "h11>=0.16",
    "h2>=4.3",
    "Jinja2>=3.1.6",
    # librt is alpha, and compiled code checks its binary interface on import.
    "librt>=0.17,<0.18",
    "msgpack>=1",
    "mypy_extensions>=1.1",
    "prometheus-client>=0.21",
    "PyYAML>=5.1",
    "sqlparse>=0.5",
    "tqdm>=4.66",
    "uvloop>=0.21",
    "xxhash>=3.5",
]
# google-re2 is required only where it has a wheel, because its source needs a C++ compiler, Abseil and RE2.
RE2 = [
    "google-re2>=1.1; sys_platform == 'linux' and (platform_machine == 'x86_64' or platform_machine == 'aarch64')",
    # Later releases have no wheels for macOS 14 (Darwin 23), and earlier ones none for Python 3.15.
    "google-re2>=1.1,<=1.1.20251105; sys_platform == 'darwin' and python_version < '3.15'",
    "google-re2>=1.1; sys_platform == 'darwin' and python_version >= '3.15' and 'Version 23.' not in platform_version",
]
# It has no wheels for musl either. No marker tells musl from glibc, so a build on musl omits the requirement.
IS_MUSL = sys.platform == "linux" and platform.libc_ver()[0] != "glibc"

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


setup(
    install_requires=DEPENDENCIES if IS_MUSL else DEPENDENCIES + RE2,
    # An isolated build installs these first.
    setup_requires=TOOLS if COMPILES else [],
    cmdclass={"build_py": BuildPackage},
    distclass=Package,
)
