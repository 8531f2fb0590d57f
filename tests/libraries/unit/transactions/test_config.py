"""The configuration file for participants and the decision log. Every error names the file and the key."""

from pathlib import Path

import pytest

from quorate import transactions
from quorate.errors import ConfigError, UsageError
from quorate.transactions import config
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

GOOD = """
[transactions]
space = "shop"
decisions = "store:7002"

[[participants]]
name = "orders"
kind = "postgres"
conninfo = "host=db1 port=5433 dbname=shop user=app"

[[participants]]
name = "stock"
kind = "mariadb"
host = "db2"
database = "warehouse"
user = "app"
password_file = "stock.password"
ignore_tables = ["counters"]

[[participants]]
name = "inventory"
kind = "kv"
addresses = "10.0.1.1:7002,10.0.1.2:7002"
"""


def written(folder: Path, text: str) -> Path:
    path = folder / "transactions.toml"
    path.write_text(text)
    (folder / "stock.password").write_text("geheim\n")
    return path


def test_valid_file_is_parsed(tmp_path: Path) -> None:
    found = config.load(written(tmp_path, GOOD))
    assert (found.space, found.decisions) == ("shop", "store:7002")
    assert (found.timeout, found.sweep_every, found.keep) == (5.0, 10.0, 60.0)
    orders, stock, inventory = found.participants()
    assert isinstance(orders, transactions.Postgres)
    assert (orders.name, orders.conninfo, orders.database) == (
        "orders",
        "host=db1 port=5433 dbname=shop user=app",
        "shop",
    )
    assert isinstance(stock, transactions.MariaDB)
    assert stock.name == "stock"
    assert stock.parameters == {"host": "db2", "database": "warehouse", "user": "app", "password": "geheim"}
    assert isinstance(inventory, transactions.Kv)
    assert inventory.name == "inventory"
    assert found.participants()[0] is not orders
    assert orders._options == {}
    pooled = GOOD.replace('user=app"', 'user=app"\nprepare_statements = false', 1)
    (orders, *_) = config.load(written(tmp_path, pooled)).participants()
    assert isinstance(orders, transactions.Postgres)
    assert orders._options == {"prepare_threshold": None}


def test_coordinator_is_built_from_file(tmp_path: Path) -> None:
    text = GOOD.replace("[[participants]]", "timeout = 2\nkeep = 5.5\n[[participants]]", 1)
    with Coordinator.from_file(written(tmp_path, text), sweep_every=None, keep=7.0) as coordinator:
        engine = coordinator.engine
        assert (engine.space, engine.timeout, engine.sweeper.keep) == ("shop", 2.0, 7.0)
        assert engine.sweeper.every is None
        assert list(engine.participants) == ["orders", "stock", "inventory"]


@pytest.mark.parametrize("decisions", ["10.0.0.1:7002", "a:1,b:2,[::1]:3", "orders"])
def test_decision_log_addresses_are_accepted(decisions: str, tmp_path: Path) -> None:
    assert config.load(written(tmp_path, GOOD.replace("store:7002", decisions))).decisions == decisions


def test_paths_are_relative_to_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    written(tmp_path, GOOD.replace("[[participants]]", 'key = "../shop/key"\n[[participants]]', 1))
    monkeypatch.chdir(tmp_path)
    found = config.load("transactions.toml")
    assert isinstance(found.key, Path)
    assert found.key.resolve() == tmp_path.parent / "shop" / "key"
    stock = found.participants()[1]
    assert isinstance(stock, transactions.MariaDB)
    assert stock.parameters["password"] == "geheim"


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('space = "shop"', "", "transactions.space is missing, expected a non-empty string"),
        ('space = "shop"', 'space = "Shop!"', "transactions.space: 'Shop!' is not a valid space name"),
        ('decisions = "store:7002"', "", "transactions.decisions is missing"),
        ('"store:7002"', '"db1"', 'transactions.decisions: expected "host:port"'),
        ('"store:7002"', '"zk://bob:secret@db1:2181"', "found 'zk://***@db1:2181'"),
        ('"store:7002"', '"db1:70000"', "or the name of a database participant, found 'db1:70000'"),
        (
            'space = "shop"',
            'space = "shop"\nsweep = 3',
            "transactions.sweep is not known; the keys here are: decisions",
        ),
        (
            'space = "shop"',
            'space = "shop"\ntimeout = "5s"',
            "transactions.timeout: expected a number of seconds from 0.001 to 86400, found '5s'",
        ),
        ('space = "shop"', 'space = "shop"\ntimeout = true', "transactions.timeout: expected a number of seconds"),
        ('"store:7002"', '"./decisions"', 'transactions.decisions: expected "host:port"'),
        ('name = "stock"', 'name = "orders"', "participants[1].name: there are two participants named 'orders'"),
        ('name = "stock"', 'name = "Stock"', "participants[1].name: 'Stock' is not a valid participant name"),
        ('kind = "mariadb"', 'kind = "oracle"', "participants[1].kind: expected one of postgres, mariadb, mysql, kv"),
        ('kind = "mariadb"', "", "participants[1].kind is missing, expected one of postgres, mariadb, mysql, kv"),
        (
            'conninfo = "host=db1',
            'connifo = "host=db1',
            "participants[0].conninfo is missing, expected a non-empty string",
        ),
        (
            'dbname=shop user=app"',
            'dbname=shop"\nprepare_statements = "no"',
            "participants[0].prepare_statements: expected true or false, found 'no'",
        ),
        ('host = "db2"', 'hots = "db2"', "participants[1].hots is not known"),
        ('host = "db2"', "port = 0", "participants[1].port: expected a number from 1 to 65535, found 0"),
        ('"stock.password"', '"nowhere"', "participants[1].password_file: "),
        (
            'user = "app"\npassword',
            'user = "app"\npassword = "x"\npassword',
            "participants[1].password: password_file is also set",
        ),
        (
            '"10.0.1.1:7002,10.0.1.2:7002"',
            '"10.0.1.1"',
            'participants[2].addresses: expected "host:port" or a comma-separated list of them',
        ),
    ],
)
def test_invalid_setting_names_file_and_key(old: str, new: str, message: str, tmp_path: Path) -> None:
    assert old in GOOD
    path = written(tmp_path, GOOD.replace(old, new, 1))
    with pytest.raises(ConfigError) as raised:
        config.load(path)
    assert str(raised.value).startswith(f"{path}: ")
    assert message in str(raised.value)


def test_invalid_conninfo_names_the_participant(tmp_path: Path) -> None:
    path = written(tmp_path, GOOD.replace("host=db1", "hosst=db1"))
    with pytest.raises(ConfigError, match="orders: ") as raised:
        config.load(path).participants()
    assert str(raised.value).startswith(f"{path}: ")


def test_autocommit_option_is_rejected() -> None:
    with pytest.raises(UsageError, match="orders: autocommit cannot be set"):
        transactions.Postgres("orders", "host=db1", autocommit=False)


def test_missing_invalid_or_incomplete_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read: no such file or directory"):
        config.load(tmp_path / "none.toml")
    with pytest.raises(ConfigError, match="invalid TOML"):
        config.load(written(tmp_path, "space = \n"))
    with pytest.raises(ConfigError, match="participants is missing, expected tables"):
        config.load(written(tmp_path, GOOD[: GOOD.index("[[")]))
