"""Creates the account to which the programs deposit."""

import os

import sqlalchemy

url = sqlalchemy.make_url(os.environ["DATABASE_URL"]).set(drivername="mysql+pymysql")
with sqlalchemy.create_engine(url).begin() as connection:
    connection.exec_driver_sql("CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL, version int NOT NULL)")
    connection.exec_driver_sql("INSERT INTO account VALUES (1, 100, 1)")
