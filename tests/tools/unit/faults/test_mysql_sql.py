"""The analysis of MySQL's SQL."""

import pytest

from quorate.faults.protocols.mysql_sql import analyze


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("INSERT INTO `shop`.`Orders` (`id`) VALUES (1) ON DUPLICATE KEY UPDATE `n` = `n` + 1", "INSERT writes Orders"),
        ("UPDATE `orders` SET `note` = 'it\\'s; DELETE FROM x' WHERE `id` = 1", "UPDATE writes orders"),
        ("UPDATE `shop`.`Item` SET `n` = (`shop`.`Item`.`n` - ?) WHERE (1=1)", "UPDATE writes Item"),
        ("INSERT IGNORE INTO orders SET id = 1", "INSERT writes orders"),
        ("INSERT orders SELECT * FROM stock", "INSERT writes orders"),
        ("REPLACE INTO orders VALUES (1)", "REPLACE writes orders"),
        ("UPDATE orders o JOIN stock s ON s.id = o.id SET s.n = 0", "UPDATE writes stock"),
        ("UPDATE LOW_PRIORITY orders, stock SET n = 0", "UPDATE writes orders stock"),
        ("DELETE o FROM orders o JOIN stock s ON s.id = o.id", "DELETE writes orders"),
        ("DELETE FROM o USING orders o JOIN stock s ON s.id = o.id", "DELETE writes orders"),
        ("WITH old AS (SELECT 1) DELETE FROM orders LIMIT 1", "DELETE writes orders"),
        ("# a comment\nUPDATE orders SET n = n--1; /*!40101 COMMIT */", "UPDATE writes orders; COMMIT reads"),
        ("SELECT n INTO @n FROM orders LOCK IN SHARE MODE", "SELECT locks orders"),
        ("SELECT * FROM orders o, stock FOR UPDATE OF o SKIP LOCKED", "SELECT locks orders stock"),
        ("SELECT GET_LOCK('a', 1)", "SELECT locks"),
        ("SELECT 1 FROM DUAL", "SELECT reads"),
        (
            "SELECT JSON_EXTRACT(a, '$.b'), a->>'$.c', DATE_FORMAT(d, '%Y') FROM orders LIMIT 1, 2",
            "SELECT reads orders",
        ),
        (
            "SELECT CAST(a AS DECIMAL(9, 2)), DATE_ADD(d, INTERVAL 1 DAY), IF(a, 1, 2) FROM orders",
            "SELECT reads orders",
        ),
        ("UPDATE shop.orders SET (", "UPDATE writes orders"),
        ("CREATE PROCEDURE p() BEGIN DELETE FROM orders; COMMIT; END", "CREATE writes"),
        ("XA COMMIT 'a'", "XA_COMMIT writes"),
    ],
)
def test_a_statement_has_its_command_and_tables(sql: str, expected: str, caplog: pytest.LogCaptureFixture) -> None:
    found = [
        " ".join([one.command, "writes" if one.writes else "locks" if one.locks else "reads", *one.tables])
        for one in analyze(sql).statements
    ]
    assert ("; ".join(found), caplog.text) == (expected, "")
