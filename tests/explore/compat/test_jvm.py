"""A jar with Spring Boot's layout runs unpacked, and its later processes use the class archive of the first."""

import os
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest

from quorate.explore.application.jvm import UnpackedJar

pytestmark = pytest.mark.compat

MAIN = """
public class Main {
    public static void main(String[] arguments) throws Exception {
        byte[] setting = Main.class.getResourceAsStream("/application.properties").readAllBytes();
        Class.forName("Loader");
        System.out.println("result: " + new String(setting) + " " + Library.name() + " " + arguments[0]);
    }
}
class Loader {}
class Library {
    static String name() { return "library"; }
}
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not shutil.which("javac"):
        pytest.skip("needs a JDK")
    folder = tmp_path_factory.mktemp("project")
    (folder / "Main.java").write_text(MAIN)
    subprocess.run(["javac", "Main.java"], cwd=folder, check=True)
    with zipfile.ZipFile(folder / "library.zip", "w") as library:
        library.write(folder / "Library.class", "Library.class")
    with zipfile.ZipFile(folder / "shop-1.0.jar", "w") as jar:
        manifest = "Manifest-Version: 1.0\r\nMain-Class: org.springframework.boot.loader.Jar\r\n Launcher\r\n"
        jar.writestr("META-INF/MANIFEST.MF", manifest + "Start-Class: Main\r\n")
        jar.write(folder / "Loader.class", "Loader.class")  # Spring Boot registers one such class as a file system.
        jar.write(folder / "Main.class", "BOOT-INF/classes/Main.class")
        jar.writestr("BOOT-INF/classes/application.properties", "setting")
        jar.write(folder / "library.zip", f"BOOT-INF/lib/a {'long' * 30}.jar")
    return folder


def test_the_second_process_uses_the_archive(project: Path, tmp_path: Path) -> None:
    jar = UnpackedJar.of("java -XX:+UseG1GC -Xlog:class+load -jar shop-*.jar argument", project, tmp_path)
    assert jar is not None
    outputs = []
    for _ in range(2):
        command = jar.command(dict(os.environ), is_writer=jar.become_writer())
        outputs.append(subprocess.check_output(command, shell=True, text=True))
        jar.publish_archive()
    assert all("result: setting library argument" in output for output in outputs)
    assert "Library source: shared objects file" in outputs[1]


@pytest.mark.parametrize(
    "command", ["cd other && java -jar shop-1.0.jar", "java $OPTIONS -jar shop-1.0.jar", "java -jar library.zip"]
)
def test_other_commands_run_as_they_are(project: Path, tmp_path: Path, command: str) -> None:
    assert UnpackedJar.of(command, project, tmp_path) is None
