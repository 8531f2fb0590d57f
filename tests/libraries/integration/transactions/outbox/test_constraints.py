"""The outbox table rejects the mistakes of programs that insert into it directly."""

import json

import psycopg
import pymysql
import pytest
from tests.libraries.support.outboxes import Database

pytestmark = pytest.mark.slow

ID = "0b0e4a6c-5a0d-4b8e-9d53-3c1f6f0a7e11"
VALID = {"id": ID, "aggregatetype": "order", "aggregateid": "17", "type": "created"}
INVALID = {
    "id": ["", "17", "z" * 36, f"{ID[:-1]}\n", "00000000-0000-0000-0000-000000000000"],
    "aggregatetype": ["", " ", "order item", "order\n", "order/item", "订单", "é"],
    "aggregateid": [""],
    "type": [""],
    "headers": ["", "tenant=1", "{", "[]", '["a"]', "null", '"a"'],
}


def is_accepted(database: Database, column: str, value: str) -> bool:
    row = VALID | {column: value}
    sql = f"insert into quorate_outbox ({', '.join(row)}) values ({', '.join(['%s'] * len(row))})"
    with database.connect() as connection, connection.cursor() as cursor:
        try:
            cursor.execute(sql, list(row.values()))
        except psycopg.Error, pymysql.Error:
            return False
    return True


@pytest.mark.parametrize("column", INVALID)
def test_invalid_values_are_rejected(database: Database, column: str) -> None:
    assert [value for value in INVALID[column] if is_accepted(database, column, value)] == []


def test_unusual_values_are_accepted(database: Database) -> None:
    headers = {"租户": 'é🙂\n\\"', "empty": "", "null": "\0", "text": "\\u0000"}
    values = [
        *(("id", ID.upper()), ("aggregatetype", "Bank_account.v-2"), ("aggregateid", " "), ("type", "已付款")),
        *(("headers", text) for text in (" {} ", json.dumps(headers), json.dumps(headers, ensure_ascii=False))),
    ]
    assert [pair for pair in values if not is_accepted(database, *pair)] == []


def test_postgresql_rejects_headers_that_are_not_strings(postgres: Database) -> None:
    for value in "1", "null", "true", '["a"]', "{}":
        assert not is_accepted(postgres, "headers", f'{{"a": "b", "c": {value}}}')
