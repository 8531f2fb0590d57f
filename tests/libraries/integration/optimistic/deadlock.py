"""A real deadlock in MariaDB, with a known victim."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import Engine


def swallow_a_deadlock(engine: Engine, execute: Callable[[str], object]) -> None:
    """Make the transaction of ``execute`` lose a deadlock. InnoDB rolls back the one that has written less."""
    with engine.connect() as rival, ThreadPoolExecutor(1) as thread:
        rival.exec_driver_sql("begin")
        rival.exec_driver_sql("insert into carts select seq, '[]', 1 from seq_101_to_200")
        execute("insert into carts values (100, '[]', 1)")
        waiting = thread.submit(rival.exec_driver_sql, "delete from carts where id = 100")
        with pytest.raises(Exception, match="Deadlock found"):
            execute("delete from carts where id = 101")
        waiting.result()
        rival.exec_driver_sql("rollback")
