"""Parsing sentinel.conf, reporting its errors, and rewriting it without changing its meaning."""

from pathlib import Path
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from quorate.errors import ConfigError
from quorate.servers.sentinel.config.file import ConfigFile, load
from quorate.servers.sentinel.config.model import Address, KnownSentinel, MasterConfig
from quorate.servers.sentinel.protocol.split_args import quoted, words

pytestmark = pytest.mark.slow

ID = "0123456789abcdef0123456789abcdef01234567"


def written(tmp_path: Path, text: str, name: str = "sentinel.conf") -> str:
    path = tmp_path / name
    path.write_text(text)
    return str(path)


def loaded(tmp_path: Path, text: str, options: str = "") -> ConfigFile:
    return load(written(tmp_path, text), options)


def directives(text: str) -> set[str]:
    return {line for line in text.splitlines() if line and not line.startswith("#")}


@given(st.lists(st.text(st.characters(exclude_categories=["Cs"])), max_size=5))
def test_quoted_words_round_trip(values: list[str]) -> None:
    line = " ".join(map(quoted, values))
    assert words(line) == values
    assert "\n" not in line


@pytest.mark.parametrize("line", ['a "b', "a 'b", 'a "b"c', 'a b"', '"a\\'])
def test_unbalanced_quotes_are_rejected(line: str) -> None:
    with pytest.raises(ValueError, match="unbalanced"):
        words(line)


def test_escapes_match_redis() -> None:
    assert words(r""" "a\x41\n\q\"" 'x\'y\n' p"q r" "" """) == ['aA\nq"', r"x'y\n", "pq r", ""]


def test_line_order_does_not_matter(tmp_path: Path) -> None:
    config = loaded(
        tmp_path,
        f"""
        sentinel known-sentinel m 10.0.0.2 26379 {ID}
        sentinel known-slave m 10.0.0.3 6379
        SENTINEL Down-After-Milliseconds m 5000
        sentinel monitor m redis-1 6379 2
        sentinel resolve-hostnames yes
        sentinel config-epoch m 7
        port 5000
        maxmemory 100mb
        user admin on >secret ~* +@all
        """,
    ).config
    master = config.masters["m"]
    assert (master.host, master.port, master.quorum, master.down_after_ms) == ("redis-1", 6379, 2, 5000)
    assert master.replicas == [Address("10.0.0.3", 6379)]
    assert master.sentinels == [KnownSentinel("10.0.0.2", 26379, ID)]
    assert (config.port, config.current_epoch) == (5000, 7)
    assert config.users == {"admin": ["on", ">secret", "~*", "+@all"]}


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("sentinel monitor m 127.0.0.1 6379 0", "Quorum must be 1 or greater"),
        ("sentinel monitor m 127.0.0.1 66666 1", "from 0 to 65535"),
        ("sentinel monitor m redis-1 6379 1", "resolve-hostnames yes"),
        ("sentinel monitor k 127.0.0.1 6379 1", "Duplicate master name"),
        ("sentinel down-after-milliseconds x 100", "No such master with specified name"),
        ("sentinel down-after-milliseconds k 100ms", "expected a number"),
        ("sentinel notification-script k /nowhere", "non existing or non executable"),
        ("sentinel myid abc", "Malformed Sentinel id"),
        ("sentinel nonsense k 1", "Unrecognized sentinel configuration statement"),
        ("sentinel consistency loose k", "expected strict or default"),
        ("sentinel consistency strict k", "strict mode needs 'auth-user quorate-sentinel' and an auth-pass for k"),
        ("nonsense 1", "unknown directive in all versions"),
        ("port 1 2", "expected one value"),
        ("protected-mode maybe", "expected yes or no"),
        ("dir /nowhere", "is not a directory"),
        ("include /nowhere", "no such file"),
        ('requirepass "a', "unbalanced quotes"),
    ],
)
def test_error_reports_file_and_line(tmp_path: Path, line: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        loaded(tmp_path, f"sentinel monitor k 127.0.0.1 6379 1\n\n{line}\n")
    assert f"{tmp_path}/sentinel.conf:3: " in str(caught.value) or "/nowhere" in str(caught.value)


def test_rewriting_keeps_lines_and_adds_state(tmp_path: Path) -> None:
    text = (
        "# mine\n\nport   5000\nsentinel monitor a 127.0.0.1 1 2\nsentinel  parallel-syncs a 1\n"
        "# b's\nSentinel monitor b 127.0.0.1 2 2\nsentinel known-replica b 127.0.0.1 22\nsentinel known-replica b "
        "127.0.0.1 23\n"
    )
    file = loaded(tmp_path, text)
    config = file.config
    config.my_id = ID
    first = file.render(config)
    assert first.startswith(text)
    assert f"sentinel myid {ID}" in first
    assert file.render(config) == first

    b = config.masters["b"]
    b.port = 22
    b.replicas = [Address("127.0.0.1", 2), Address("127.0.0.1", 23)]
    b.auth_pass = "x\nsentinel monitor evil 127.0.0.1 9 1"
    del config.masters["a"]
    second = file.render(config)
    assert second.startswith(
        "# mine\n\nport   5000\n# b's\nsentinel monitor b 127.0.0.1 22 2\nsentinel known-replica b 127.0.0.1 2\n"
        "sentinel known-replica b 127.0.0.1 23\n"
    )
    assert second.count("# Generated by CONFIG REWRITE") == 1
    again = loaded(tmp_path, second).config
    assert again.masters == config.masters


NAMES = [
    "port",
    "bind",
    "user",
    "dir",
    "include",
    "loglevel",
    "requirepass",
    "save",
    "a.b",
    "nonsense",
    *(
        f"sentinel {name}"
        for name in (
            "monitor",
            "known-replica",
            "known-sentinel",
            "rename-command",
            "consistency",
            "myid",
            "current-epoch",
            "announce-ip",
            "auth-pass",
            "parallel-syncs",
            "config-epoch",
            "",
        )
    ),
]
VALUES = [
    "m",
    "1",
    "0",
    "-1",
    "9" * 30,
    "0" * 30 + "5",
    "yes",
    "127.0.0.1",
    "::1",
    "²",
    '"',
    '"a b"',
    "'",
    "x\\",
    "a" * 40,
    "/",
    "*",
    "\x00",
    "\udc80",
    "strict",
    "é",
]


@given(st.sampled_from(NAMES), st.lists(st.sampled_from(VALUES), max_size=4))
@settings(deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_any_line_round_trips_or_is_rejected(tmp_path: Path, name: str, values: list[str]) -> None:
    path = tmp_path / "sentinel.conf"
    text = f"sentinel monitor m 127.0.0.1 1 1\n{' '.join([name, *values])}\n"
    path.write_bytes(text.encode("utf-8", "surrogateescape"))
    try:
        file = load(str(path))
    except ConfigError:
        return
    path.write_bytes(file.render(file.config).encode("utf-8", "surrogateescape"))
    again = load(str(path)).config
    assert again.masters == file.config.masters
    assert again.users == file.config.users


@given(seed=st.integers(0, 1 << 32))
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_random_changes_round_trip(tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    file = loaded(tmp_path, "sentinel monitor a 127.0.0.1 1 2\n# note\nsentinel monitor b 127.0.0.1 2 2\n")
    config = file.config
    for _ in range(8):
        name = random.choice("abcd")
        master = config.masters.get(name)
        if master is None:
            config.masters[name] = MasterConfig(name, "127.0.0.1", 3, 1)
        elif random.random() < 0.2:
            del config.masters[name]
        else:
            master.port = random.randrange(5)
            master.parallel_syncs = random.randrange(3)
            master.auth_pass = random.choice([None, "x", "a b"])
            master.strict = master.auth_pass is not None and random.random() < 0.5
            master.auth_user = "quorate-sentinel" if master.strict else None
            master.config_epoch = config.current_epoch = config.current_epoch + 1
            master.replicas = [Address("127.0.0.1", port) for port in range(random.randrange(4))]
            master.renamed_commands = {"config": "x"} if random.random() < 0.5 else {}
        again = loaded(tmp_path, file.render(config)).config
        for one in (*again.masters.values(), *config.masters.values()):
            one.replicas.sort()
        assert again.masters == config.masters
        assert again.current_epoch == config.current_epoch
    assert "# note\n" in file.render(config)


def test_included_masters_save_state_in_the_main_file(tmp_path: Path) -> None:
    written(tmp_path, "sentinel monitor m 127.0.0.1 1 2\nsentinel parallel-syncs m 5\n", "masters.conf")
    file = loaded(tmp_path, f"include {tmp_path}/masters.conf\n")
    file.config.masters["m"].port = 2
    file.config.masters["m"].parallel_syncs = 1
    again = loaded(tmp_path, file.render(file.config)).config.masters["m"]
    assert (again.port, again.parallel_syncs) == (2, 1)


def test_include_cycle_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="include one another"):
        loaded(tmp_path, f"include {tmp_path}/sentinel.conf\n")


def test_state_file_overrides_the_main_file(tmp_path: Path) -> None:
    text = "sentinel state-config-file state.conf\nsentinel monitor m 127.0.0.1 1 2\nsentinel config-epoch m 3\n"
    text += f"dir {tmp_path}\nsentinel known-replica m 127.0.0.1 5\n"
    written(
        tmp_path, f"sentinel myid {ID}\nsentinel monitor m 127.0.0.1 9 2\nsentinel config-epoch m 7\n", "state.conf"
    )
    file = loaded(tmp_path, text)
    assert file.path == str(tmp_path / "state.conf")
    master = file.config.masters["m"]
    assert (file.config.my_id, master.port, master.config_epoch, len(master.replicas)) == (ID, 9, 7, 1)
    master.port = 10
    assert "sentinel monitor m 127.0.0.1 10 2" in directives(file.render(file.config))


def test_state_file_must_differ_from_the_main_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="must differ from the main config file"):
        loaded(tmp_path, f"sentinel state-config-file {tmp_path}/sentinel.conf\n")


def test_command_line_overrides_settings_but_not_a_failover(tmp_path: Path) -> None:
    config = loaded(
        tmp_path,
        "port 1\nsentinel monitor m 127.0.0.1 9 2\n",
        "port 2\nsentinel monitor m 127.0.0.1 1 2\nsentinel monitor n 127.0.0.1 1 2",
    ).config
    assert (config.port, config.masters["m"].port, config.masters["n"].port) == (2, 9, 1)


def test_rewrite_keeps_external_edits(tmp_path: Path) -> None:
    file = loaded(tmp_path, "sentinel monitor m 127.0.0.1 1 2\n")
    written(tmp_path, "# a note\nsentinel monitor m 127.0.0.1 1 2\n")
    file.reload()
    assert file.render(file.config).startswith("# a note\nsentinel monitor m")


@pytest.mark.parametrize(
    ("line", "meant"), [("requirepas a", "requirepass"), ("sentinel anounce-ip 10.0.0.1", "announce-ip")]
)
def test_a_misspelled_directive_is_refused_with_a_suggestion(tmp_path: Path, line: str, meant: str) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text(f"port 1\n{line}\n")
    with pytest.raises(ConfigError, match=rf"sentinel.conf:2: .*; did you mean {meant}\?$"):
        load(str(path))


def test_a_directive_without_effect_is_a_warning_or_with_strict_config_an_error(tmp_path: Path) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text("maxmemory 1gb\nunixsocket /run/sentinel\n")
    warning = f"{path}:2: unixsocket: has no effect in a Quorate sentinel: only TCP ports are served"
    assert load(str(path)).config.warnings == [warning]
    with pytest.raises(ConfigError, match=r":2: unixsocket: .*--strict-config"):
        load(str(path), strict=True)
