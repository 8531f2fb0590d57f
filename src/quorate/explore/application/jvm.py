"""Makes a Spring Boot jar start in about half the time, as the manual's "Efficient Deployments" recommends.

The jar is unpacked, because the JVM can archive only the classes of plain jars. Its first process writes a class
archive when it exits, and the later ones use it. Java 8 to 12 cannot write an archive, and get only the unpacked jar.
"""

import os
import re
import shlex
import tempfile
import zipfile
from pathlib import Path
from typing import Final
from urllib.parse import quote

_COMMAND: Final = re.compile(
    r"(?P<java>(?:\w+=\S* +)*(?:exec +)?\S*java(?: [^;&|\n]*?)?) -jar +(?P<jar>[\w./*-]+)(?= |$)"
)
"""Matches the start of a command that runs a jar directly. A script may change the folder, or build the jar first."""
_MANIFEST: Final = "META-INF/MANIFEST.MF"
_CLASSES: Final = "BOOT-INF/classes/"
_LIBRARIES: Final = "BOOT-INF/lib/"
_LINE_BYTES: Final = 70
_OPTIONS: Final = {
    "-XX:TieredStopAtLevel=1": "Tiered",
    "-XX:+UseSerialGC": r"Use\w+GC",
    "-XX:-UsePerfData": "UsePerfData",  # Its timer ticks 20 times per second, which limits the skipping of silence.
}
"""The options that change only the speed, each with a pattern for the user's own options that take precedence."""
_OPTION_VARIABLES: Final = ("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS")


class UnpackedJar:
    """The faster command for one app. All of its copies share this object."""

    def __init__(self, before: str, jar: Path, after: str) -> None:
        self._before, self._jar, self._after = before, jar, after
        self._written = jar.with_name("written.jsa")
        self._archive = jar.with_name("classes.jsa")
        self._has_writer = False

    @classmethod
    def of(cls, command: str, project: Path, scratch: Path) -> UnpackedJar | None:
        """Unpack the Spring Boot jar that a command runs. Return None for any other command."""
        found = _COMMAND.match(command.strip())
        if not found or "@" in found["java"] or "$" in found["java"]:  # Its options are hidden in a file or a variable.
            return None
        base = Path(found["jar"]).anchor or project
        jars = list(Path(base).glob(found["jar"].lstrip("/")))
        if len(jars) != 1 or not zipfile.is_zipfile(jars[0]):
            return None
        plain = _unpack(jars[0], Path(tempfile.mkdtemp(dir=scratch)))
        return cls(found["java"], plain, found.string[found.end() :]) if plain else None

    def become_writer(self) -> bool:
        """Return True to the first caller, whose process must write the archive."""
        is_first, self._has_writer = not self._has_writer, True
        return is_first

    def command(self, environment: dict[str, str], *, is_writer: bool) -> str:
        own = " ".join([self._before, *(environment.get(name, "") for name in _OPTION_VARIABLES)])
        options = [option for option, pattern in _OPTIONS.items() if not re.search(pattern, own)]
        # The JVM refuses to write an archive with these options, or the user has one already.
        if not re.search("Xshare|SharedArchive|ArchiveClasses|AOT|agent|module-path|patch-module|limit-modules", own):
            if is_writer:
                options += ["-XX:+IgnoreUnrecognizedVMOptions", f"-XX:ArchiveClassesAtExit={self._written}"]
                options.append("-Xlog:cds*=off")  # Its warnings at the exit would hide the reason for a failed start.
            elif self._archive.exists():
                options.append(f"-XX:SharedArchiveFile={self._archive}")
        return f"{self._before} {shlex.join([*options, '-jar', str(self._jar)])}{self._after}"

    def publish_archive(self) -> None:
        """Let later starts use the archive. Call this only after its writer has exited by itself."""
        if self._written.exists():
            os.replace(self._written, self._archive)


def _unpack(path: Path, folder: Path) -> Path | None:
    """Write a plain jar with the same class path, and its libraries. Return None if ``path`` is no Spring Boot jar."""
    with zipfile.ZipFile(path) as source:
        names = source.namelist()
        text = source.read(_MANIFEST).decode(errors="replace") if _MANIFEST in names else ""
        main_section = re.sub(r"\r?\n ", "", text).replace("\r", "").partition("\n\n")[0]
        attributes = dict(re.findall(r"^([\w-]+): (.*)$", main_section, re.MULTILINE))
        is_spring_boot = re.fullmatch(r"org\.springframework\.[\w.]+\.JarLauncher", attributes.get("Main-Class", ""))
        if not is_spring_boot or "Start-Class" not in attributes or "Class-Path" in attributes:
            return None
        libraries = [source.extract(name, folder) for name in names if name.startswith(_LIBRARIES) and name[-1] != "/"]
        attributes["Main-Class"] = attributes.pop("Start-Class")
        attributes["Class-Path"] = " ".join(quote(os.path.relpath(library, folder)) for library in libraries)
        # The entries at the root come first, as the launcher's parent class loader would find them first.
        entries = {
            name.removeprefix(_CLASSES): name for name in names if name.startswith(_CLASSES) and name != _CLASSES
        }
        entries |= {name: name for name in names if not name.startswith("BOOT-INF/")}
        with zipfile.ZipFile(folder / path.name, "w") as plain:
            plain.writestr(_MANIFEST, b"".join(_manifest_line(f"{key}: {value}") for key, value in attributes.items()))
            for name, original in entries.items():
                if name != _MANIFEST:
                    plain.writestr(name, source.read(original))
    return folder / path.name


def _manifest_line(text: str) -> bytes:
    data = text.encode()
    return b"\r\n ".join(data[start : start + _LINE_BYTES] for start in range(0, len(data), _LINE_BYTES)) + b"\r\n"
