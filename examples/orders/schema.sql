create table orders (id uuid primary key, item text not null, amount int not null);
create table sales (item text primary key, amount bigint not null);
