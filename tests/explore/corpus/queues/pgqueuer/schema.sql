CREATE TABLE parcels (order_id int PRIMARY KEY);
CREATE TABLE shipments (order_id int);
CREATE FUNCTION ship() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO shipments VALUES (1); RETURN NULL; END';
CREATE TRIGGER ship AFTER INSERT ON pgqueuer_log FOR EACH ROW WHEN (NEW.status = 'successful') EXECUTE FUNCTION ship();
