create table stock (item text primary key, amount int not null check (amount >= 0), version bigint not null default 1);
insert into stock values ('apples', 10);
