CREATE TABLE product (id bigint PRIMARY KEY, stock int NOT NULL);
INSERT INTO product VALUES (1, 100);
