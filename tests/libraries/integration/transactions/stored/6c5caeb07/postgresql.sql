CREATE SCHEMA quorate;
CREATE PROCEDURE quorate.quorate_decide(IN bigint, IN text, IN text, IN integer, IN integer, IN text, IN bigint)
    LANGUAGE plpgsql
    AS $_$ declare effects text := concat(pg_advisory_xact_lock_shared($1), case current_setting('client_min_messages') when 'error' then set_config('client_min_messages', 'warning', true) end, case when current_setting('synchronous_commit') in ('off', 'local') then set_config('synchronous_commit', null, true) end, case when current_setting('quorate.branch', true) = $2 and pg_advisory_unlock_shared($1) then pg_current_xact_id_if_assigned()::text else current_setting('quorate.ended') end, pg_advisory_xact_lock_shared(8175563235612976417), case current_setting('synchronous_commit') when 'off' then set_config('synchronous_commit', 'on', true) end); begin insert into quorate.quorate_decisions values ($3, $4, $5, (select $6 from quorate.quorate_horizon where last_value <= $7)); end $_$;
CREATE PROCEDURE quorate.quorate_witness(IN bigint, IN text, IN text)
    LANGUAGE plpgsql
    AS $_$ begin if current_setting('transaction_read_only') = 'off' then insert into quorate.quorate_txn values ($1, $2, $3); end if; end $_$;
CREATE TABLE public.quorate_dead_letters (
    consumer character varying(255) NOT NULL,
    id character varying(400) NOT NULL,
    topic character varying(255) NOT NULL,
    event text NOT NULL,
    error text NOT NULL,
    failed_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    replay boolean DEFAULT false NOT NULL
);
CREATE TABLE public.quorate_inbox (
    consumer character varying(255) NOT NULL,
    id character varying(400) NOT NULL,
    received_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
);
CREATE TABLE public.quorate_outbox (
    id uuid NOT NULL,
    aggregatetype character varying(255) NOT NULL,
    aggregateid character varying(255) NOT NULL,
    type character varying(255) NOT NULL,
    payload bytea,
    traceparent text,
    tracestate text,
    headers text,
    sequence_number bigint NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    error text,
    CONSTRAINT quorate_outbox_aggregatetype_fits_topic CHECK (((aggregatetype)::text ~ '^[A-Za-z0-9._-]+$'::text)),
    CONSTRAINT quorate_outbox_headers_are_object CHECK (((jsonb_typeof((replace(headers, 'u0000'::text, 'u0001'::text))::jsonb) = 'object'::text) AND (NOT ((replace(headers, 'u0000'::text, 'u0001'::text))::jsonb @@ 'strict ($.*.type() != "string")'::jsonpath)))),
    CONSTRAINT quorate_outbox_id_is_uuid CHECK ((id <> '00000000-0000-0000-0000-000000000000'::uuid)),
    CONSTRAINT quorate_outbox_names_not_empty CHECK ((((aggregateid)::text <> ''::text) AND ((type)::text <> ''::text)))
);
CREATE TABLE public.quorate_outbox_lease (
    id integer NOT NULL,
    holder character varying(255) NOT NULL,
    expires_at timestamp with time zone NOT NULL
);
ALTER TABLE public.quorate_outbox ALTER COLUMN sequence_number ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.quorate_outbox_sequence_number_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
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
INSERT INTO public.quorate_inbox VALUES ('billing', '11111111-2222-4333-8444-555555555555', '2027-01-05 12:09:57.729728+00');
INSERT INTO public.quorate_outbox OVERRIDING SYSTEM VALUE VALUES ('f352ca77-8be8-4778-965b-7eda4e28d209', 'stored', '17', 'created', '\x7b226974656d223a20225c75383266395c7536373963227d', NULL, NULL, '{"tenant": "a"}', 1, '2027-01-05 12:09:57.726678+00', NULL);
INSERT INTO public.quorate_outbox OVERRIDING SYSTEM VALUE VALUES ('5a86a2db-6455-4bf8-acde-c0d84170d9f2', 'stored', '17', 'paid', '\x70616964', NULL, NULL, NULL, 2, '2027-01-05 12:09:57.72917+00', NULL);
INSERT INTO quorate.quorate_decisions VALUES ('q.shop.01mbjw33v7ytp70z96gpw7h4dbvwd5ptnf.1tk0', 1, 1, '{"v":1,"gtid":"q.shop.01mbjw33v7ytp70z96gpw7h4dbvwd5ptnf.1tk0","decision":"commit","branches":{"stock":""},"at":1799150997.46,"by":"web:18474:73c721","done":true}');
INSERT INTO quorate.quorate_decisions VALUES ('q.shop.01mbjw34djfh32mze6txkwdbebpc5c1e2w.1tk0', 0, 0, '{"v":1,"gtid":"q.shop.01mbjw34djfh32mze6txkwdbebpc5c1e2w.1tk0","decision":"commit","branches":{"stock":""},"at":1799150998.014,"by":"web:18474:96f45e"}');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-log/horizon', 1, '\x');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-log/server', 2, '\x7b2263726561746564223a20313739393135303939372e333034333431332c2022696e6361726e6174696f6e223a2022373732373239343636393131363539343133353a30303030303030313a31373939313530393932383931222c20226e6f7469636564223a20313739393135303939372e333231343939362c2022636f6d7061726564223a205b2273746f636b225d7d');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-servers/incarnations', 1, '\x7b226f7264657273223a207b22696e6361726e6174696f6e223a2022373732373239343636393131363539343133353a30303030303030313a31373939313530393932383931222c2022637572736f72223a206e756c6c2c2022666f72676f7474656e223a20302e302c2022646f75627466756c223a20302e302c20226f727068616e223a206e756c6c7d2c202273746f636b223a207b22696e6361726e6174696f6e223a2022766d3a363230343a313a36303934313138323839222c2022637572736f72223a206e756c6c2c2022666f72676f7474656e223a20302e302c2022646f75627466756c223a20302e302c20226f727068616e223a206e756c6c7d7d');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-enrollments/vw', 1, '\x7b227677643570746e66223a20313739393135313030322e3335317d');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-log/barrier', 7, '\x');
INSERT INTO quorate.quorate_registers VALUES ('shop/quorate-enrollments/pc', 1, '\x7b227063356331653277223a20313739393135313030322e3933387d');
INSERT INTO quorate.quorate_txn VALUES (1799151056987, 'q.second.01mbjw33fvr0qmvtcar77f81a2bhjhryh1.1tk0', 'orders');
SELECT pg_catalog.setval('public.quorate_outbox_sequence_number_seq', 2, true);
SELECT pg_catalog.setval('quorate.quorate_horizon', 1, false);
ALTER TABLE ONLY public.quorate_dead_letters
    ADD CONSTRAINT quorate_dead_letters_pkey PRIMARY KEY (consumer, id);
ALTER TABLE ONLY public.quorate_inbox
    ADD CONSTRAINT quorate_inbox_pkey PRIMARY KEY (consumer, id);
ALTER TABLE ONLY public.quorate_outbox_lease
    ADD CONSTRAINT quorate_outbox_lease_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.quorate_outbox
    ADD CONSTRAINT quorate_outbox_pkey PRIMARY KEY (sequence_number);
ALTER TABLE ONLY quorate.quorate_decisions
    ADD CONSTRAINT quorate_decisions_pkey PRIMARY KEY (gtid);
ALTER TABLE ONLY quorate.quorate_registers
    ADD CONSTRAINT quorate_registers_pkey PRIMARY KEY (name);
ALTER TABLE ONLY quorate.quorate_txn
    ADD CONSTRAINT quorate_txn_pkey PRIMARY KEY (until, gtid, branch);
CREATE INDEX quorate_dead_letters_replay ON public.quorate_dead_letters USING btree (consumer, replay, failed_at);
CREATE INDEX quorate_inbox_age ON public.quorate_inbox USING btree (consumer, received_at);
CREATE INDEX quorate_unsettled ON quorate.quorate_decisions USING btree (gtid) WHERE (settled = 0);
