#!/bin/sh
# Only the fixed program has the unique indexes.
[ "$FIXED" = 1 ] && unique=UNIQUE
mysql --no-defaults -u "$MYSQL_USER" "$MYSQL_DATABASE" <<SQL
CREATE TABLE post (id bigint PRIMARY KEY, likes int); INSERT INTO post VALUES (1, 0);
CREATE TABLE hall (id bigint PRIMARY KEY, free int); INSERT INTO hall VALUES (1, 1);
CREATE TABLE doctor (id bigint PRIMARY KEY, on_call bool); INSERT INTO doctor VALUES (1, true), (2, true);
CREATE TABLE tag (id bigint PRIMARY KEY AUTO_INCREMENT, name varchar(20) $unique);
CREATE TABLE customer (id bigint PRIMARY KEY AUTO_INCREMENT, phone varchar(20) $unique);
CREATE TABLE account (id bigint PRIMARY KEY, balance int); INSERT INTO account VALUES (1, 100), (2, 100);
CREATE TABLE item (id bigint PRIMARY KEY, price int); INSERT INTO item VALUES (1, 10);
CREATE TABLE stock (id bigint PRIMARY KEY, amount int); INSERT INTO stock VALUES (1, 10);
CREATE TABLE job (id bigint PRIMARY KEY AUTO_INCREMENT, done bool);
CREATE TABLE report (job bigint);
CREATE TABLE wallet (balance int); INSERT INTO wallet VALUES (0);
CREATE TABLE payment (id varchar(20) PRIMARY KEY);
CREATE TABLE booking (id varchar(20) PRIMARY KEY, state varchar(10));
CREATE TABLE flight (free int CHECK (free >= 0)); INSERT INTO flight VALUES (10);
CREATE TABLE parcel (id bigint PRIMARY KEY);
CREATE TABLE outbox (id bigint PRIMARY KEY);
CREATE TABLE contract (name varchar(20));
CREATE TABLE invoice (name varchar(20));
CREATE TABLE charge (amount int);
CREATE TABLE request (id varbinary(255) PRIMARY KEY, amount int, response text);
SQL
