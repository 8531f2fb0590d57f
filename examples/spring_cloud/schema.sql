CREATE TABLE stock (item text PRIMARY KEY, amount int);
CREATE TABLE deductions (key uuid PRIMARY KEY);
INSERT INTO stock VALUES ('book', 10);
