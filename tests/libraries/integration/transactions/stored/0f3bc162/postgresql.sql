CREATE SCHEMA quorate;
CREATE FUNCTION quorate.quorate_decide(bigint, text, text, integer, integer, text, bigint) RETURNS void
    LANGUAGE plpgsql
    AS $_$ begin perform concat(pg_advisory_xact_lock_shared($1), case current_setting('client_min_messages') when 'error' then set_config('client_min_messages', 'warning', true) end, case when current_setting('synchronous_commit') in ('off', 'local') then set_config('synchronous_commit', null, true) end), case when current_setting('quorate.branch', true) = $2 and pg_advisory_unlock_shared($1) then pg_current_xact_id_if_assigned()::text else current_setting('quorate.ended') end, pg_current_xact_id()::text || ' ' || concat_ws(':', (date_part('epoch', pg_postmaster_start_time()) * 1000)::bigint, left(pg_walfile_name('1/1'), 8), pg_current_wal_insert_lsn()), pg_advisory_xact_lock_shared(8175563235612976417), case current_setting('synchronous_commit') when 'off' then set_config('synchronous_commit', 'on', true) end; insert into quorate.quorate_decisions values ($3, $4, $5, (select $6 from quorate.quorate_horizon where last_value <= $7)); end $_$;
CREATE PROCEDURE quorate.quorate_witness(IN bigint, IN text, IN text)
    LANGUAGE plpgsql
    AS $_$ begin if current_setting('transaction_read_only') = 'off' then insert into quorate.quorate_txn values ($1, $2, $3); end if; end $_$;
CREATE TABLE quorate.quorate_decisions (
    gtid text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    settled smallint NOT NULL,
    record text NOT NULL
);
CREATE SEQUENCE quorate.quorate_horizon
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE quorate.quorate_registers (
    name text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    value bytea NOT NULL
);
CREATE TABLE quorate.quorate_txn (
    until bigint NOT NULL,
    gtid text NOT NULL COLLATE pg_catalog."C",
    branch text NOT NULL COLLATE pg_catalog."C"
);
INSERT INTO quorate.quorate_decisions VALUES ('q.shop.01mbjw2vgfkgy4hbbghs5ft6ggeq8yg667.1tk0', 1, 1, '{"v":1,"gtid":"q.shop.01mbjw2vgfkgy4hbbghs5ft6ggeq8yg667.1tk0","decision":"commit","branches":{"stock":""},"at":1799150988.956,"by":"web:18250:686ebe","done":true}');
INSERT INTO quorate.quorate_decisions VALUES ('q.shop.01mbjw2vt196vy08garja2z5w20s566gm6.1tk0', 0, 0, '{"v":1,"gtid":"q.shop.01mbjw2vt196vy08garja2z5w20s566gm6.1tk0","decision":"commit","branches":{"stock":""},"at":1799150989.288,"by":"web:18250:95d4f5"}');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-log/horizon', 1, '\x');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-log/server', 2, '\x7b2263726561746564223a20313739393135303938382e373737333536362c2022696e6361726e6174696f6e223a2022373732373239343633383535343438363534383a30303030303030313a31373939313530393835333733222c20226e6f7469636564223a20313739393135303938382e3739323035352c2022636f6d7061726564223a205b2273746f636b225d7d');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-servers/incarnations', 1, '\x7b226f7264657273223a207b22696e6361726e6174696f6e223a2022373732373239343633383535343438363534383a30303030303030313a31373939313530393835333733222c2022637572736f72223a206e756c6c2c2022666f72676f7474656e223a20302e302c2022646f75627466756c223a20302e307d2c202273746f636b223a207b22696e6361726e6174696f6e223a2022766d3a363230323a313a36303934313138323832222c2022637572736f72223a206e756c6c2c2022666f72676f7474656e223a20302e302c2022646f75627466756c223a20302e307d7d');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-enrollments/eq', 1, '\x7b226571387967363637223a20313739393135303939332e3831357d');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-log/barrier', 5, '\x');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-enrollments/0s', 1, '\x7b223073353636676d36223a20313739393135303939342e3132317d');
INSERT INTO quorate.quorate_txn VALUES (1799151048315, 'q.second.01mbjw2v0vyd0me0360ns6bvt5n40x6vy6.1tk0', 'orders');
SELECT pg_catalog.setval('quorate.quorate_horizon', 1, false);
ALTER TABLE ONLY quorate.quorate_decisions
    ADD CONSTRAINT quorate_decisions_pkey PRIMARY KEY (gtid);
ALTER TABLE ONLY quorate.quorate_registers
    ADD CONSTRAINT quorate_registers_pkey PRIMARY KEY (name);
ALTER TABLE ONLY quorate.quorate_txn
    ADD CONSTRAINT quorate_txn_pkey PRIMARY KEY (until, gtid, branch);
CREATE INDEX quorate_unsettled ON quorate.quorate_decisions USING btree (gtid) WHERE (settled = 0);
