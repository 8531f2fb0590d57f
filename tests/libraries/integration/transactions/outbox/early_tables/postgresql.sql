-- The tables of commit 0f3bc162. An empty line separates the statements.
create table if not exists quorate_outbox (
    id uuid not null,
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    type varchar(255) not null,
    payload text,
    sequence_number bigint generated always as identity primary key,
    created_at timestamptz not null default statement_timestamp(),
    refused boolean not null default false,
    error text
)

create index if not exists quorate_outbox_refused on quorate_outbox (aggregatetype, aggregateid)
    where refused

create or replace function quorate_outbox_notify() returns trigger language plpgsql as $$
begin
    if not pg_try_advisory_xact_lock_shared(1364545362, cast(tg_relid as integer)) then
        notify quorate_outbox;
    end if;
    return null;
end $$

create or replace trigger quorate_outbox_notify after insert on quorate_outbox
    for each statement execute function quorate_outbox_notify()

create table if not exists quorate_outbox_lease (
    id integer primary key,
    holder varchar(255) not null,
    expires_at timestamptz not null
)

create table if not exists quorate_inbox (
    consumer varchar(255) not null,
    id varchar(400) not null,
    received_at timestamptz not null default statement_timestamp(),
    primary key (consumer, id)
)

create index if not exists quorate_inbox_age on quorate_inbox (consumer, received_at)
