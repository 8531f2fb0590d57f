"""Ports the SQL recipes to MySQL. Only the driver and the dialect change, so each keeps its bug and its fix."""

from pathlib import Path

from tests.support.processes import ROOT

_DATABASE = """

from contextlib import contextmanager

import pymysql


class Cursor(pymysql.cursors.Cursor):
    def execute(self, *arguments):
        super().execute(*arguments)
        return self


@contextmanager
def database():
    url = urlsplit(os.environ["DATABASE_URL"])
    login = {"user": url.username, "password": url.password or "", "database": url.path[1:]}
    with pymysql.connect(host=url.hostname, port=url.port, **login) as connection:
        yield Cursor(connection)
        connection.commit()


if __name__ == "__main__":
    with database() as db:
        for statement in sys.argv[1].split(";"):
            db.execute(statement)
"""
_DIALECT = {
    "psql -c": "python _shared.py",
    "id text": "id varchar(20)",
    "timestamptz": "datetime(6)",
    "now()": "now(6)",
    "int CHECK (free >= 0)": "int unsigned",
    "ON CONFLICT DO NOTHING": "ON DUPLICATE KEY UPDATE id = id",
    "ON CONFLICT (id) DO UPDATE SET": "ON DUPLICATE KEY UPDATE",
    "psycopg.errors.CheckViolation": "pymysql.DataError",
    "psycopg": "pymysql",
}


def port_recipe(name: str, folder: Path, service: str = "mysql") -> Path:
    """Write a recipe for the service ``mysql`` or ``mariadb`` to a folder, and return its scenario."""
    recipes = ROOT / "examples/recipes"
    (folder / "_shared.py").write_text((recipes / "_shared.py").read_text() + _DATABASE)
    for file in (f"{name}.py", f"{name}.toml"):
        text = (recipes / file).read_text().replace('"postgres"', f'"{service}"')
        for old, new in _DIALECT.items():
            text = text.replace(old, new)
        (folder / file).write_text(text)
    return folder / f"{name}.toml"
