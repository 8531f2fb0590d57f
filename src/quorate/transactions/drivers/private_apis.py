"""The private attributes of other libraries that two-phase commit uses, and the versions on which they were tested.

A library may rename them in any release. That would cause a failure in the middle of a commit, or silently disable a
guard that replaces the attribute. So each adapter checks an object before it uses it. Another version is accepted if it
has all the names. docs/internals/dependencies.md gives the reason for each use.
"""

from typing import Final, NamedTuple

from quorate.transactions.errors import ConfigurationError

TESTED: Final = {
    "aiomysql": ("0.2", "0.3"),
    "asyncmy": ("0.2", "0.2"),
    "asyncpg": ("0.32", "0.32"),
    "psycopg": ("3.2", "3.3"),
    "PyMySQL": ("1.2", "1.2"),
    "SQLAlchemy": ("2.1", "2.1"),
}
"""The oldest and the newest tested release series of each distribution."""


class PrivateApi(NamedTuple):
    """The private attributes that Quorate uses on one kind of object."""

    distribution: str
    names: tuple[str, ...]

    def check(self, owner: object) -> None:
        """Raise ConfigurationError if ``owner`` lacks one of the attributes."""
        missing = [f"{type(owner).__name__}.{name}" for name in self.names if not hasattr(owner, name)]
        if missing:
            oldest, newest = TESTED[self.distribution]
            tested = oldest if oldest == newest else f"{oldest} to {newest}"
            raise ConfigurationError(
                f"two-phase commit needs {', '.join(missing)}, which {self.distribution} {self._version()} lacks; "
                f"expected {self.distribution} {tested}"
            )

    def _version(self) -> str:
        from importlib.metadata import PackageNotFoundError, version

        try:
            return version(self.distribution)
        except PackageNotFoundError:
            return "(unknown version)"


PSYCOPG: Final = PrivateApi("psycopg", ("_notice_handlers", "_notify_handlers"))
ASYNCPG: Final = PrivateApi("asyncpg", ("_top_xact", "_transport"))
PYMYSQL: Final = PrivateApi(
    "PyMySQL",
    (
        "_execute_command", "_force_close", "_next_seq_id", "_read_packet", "_read_query_result", "_read_timeout",
        "_result", "_rfile", "_sock", "_write_bytes", "_write_timeout",
    ),
)  # fmt: skip
PYMYSQL_RESULT: Final = PrivateApi("PyMySQL", ("_finish_unbuffered_query",))
AIOMYSQL: Final = PrivateApi(
    "aiomysql", ("_charset", "_encoding", "_next_seq_id", "_read_query_result", "_result", "_write_bytes", "_writer")
)
AIOMYSQL_LOGIN: Final = PrivateApi("aiomysql", ("_connect", "_request_authentication"))
ASYNCMY: Final = PrivateApi("asyncmy", ("_connected", "_result"))
"""asyncmy's socket is behind ``_writer`` or ``_transport``, depending on the release, so neither name is required."""
SQLALCHEMY_POOL: Final = PrivateApi("SQLAlchemy", ("_invalidate",))
SQLALCHEMY_TRANSACTION: Final = PrivateApi("SQLAlchemy", ("_connection_for_bind", "_connections"))
