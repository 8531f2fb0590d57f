-- The tables of commit 0f3bc162. An empty line separates the statements.
create table if not exists quorate_outbox (
    id char(36) not null,
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    type varchar(255) not null,
    payload longtext,
    sequence_number bigint not null auto_increment primary key,
    created_at datetime(6) not null default (utc_timestamp(6)),
    refused boolean not null default false,
    error text,
    index quorate_outbox_refused (refused, aggregatetype, aggregateid)
) engine = InnoDB character set utf8mb4 collate utf8mb4_bin

create table if not exists quorate_outbox_lease (
    id integer primary key,
    holder varchar(255) not null,
    expires_at datetime(6) not null
) engine = InnoDB character set utf8mb4 collate utf8mb4_bin

create table if not exists quorate_inbox (
    consumer varbinary(1020) not null,
    id varbinary(1020) not null,
    received_at datetime(6) not null default (utc_timestamp(6)),
    primary key (consumer, id),
    index quorate_inbox_age (consumer, received_at)
) engine = InnoDB
