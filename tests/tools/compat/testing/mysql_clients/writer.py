"""Inserts three orders with mysqlclient, each in a transaction without BEGIN, and prints each result."""

import sys

import MySQLdb

connection = MySQLdb.connect(host="127.0.0.1", port=int(sys.argv[1]), user="tester", database="test")
for number in (1, 2, 3):
    try:
        connection.cursor().execute("insert into orders (id) values (%s)", [number])
        connection.commit()  # type: ignore[no-untyped-call]
        sys.stdout.write("ok\n")
    except MySQLdb.OperationalError as error:
        sys.stdout.write(f"{error.args[0]}\n")
