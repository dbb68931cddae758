-- +goose Up
-- The write guards that "rkcy guard" would install. Because no other program can insert rows, the platform creates
-- orders and their lines without asking the database whether they exist.

-- +goose StatementBegin
CREATE OR REPLACE FUNCTION rkcy_guard() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF current_setting('rkcy.writer', true) IS DISTINCT FROM 'on' OR TG_ARGV[1] NOT IN ('', current_user) THEN
        RAISE EXCEPTION '% of table % is reserved for the Concern %', TG_OP, TG_TABLE_NAME, TG_ARGV[0]
            USING ERRCODE = 'insufficient_privilege',
            HINT = 'Use the portal, or the commands "instance create", "instance update" and "instance delete".';
    END IF;
    IF current_setting('rkcy.storage_worker', true) IS DISTINCT FROM 'on' OR TG_OP = 'INSERT' AND pg_trigger_depth() > 1 THEN
        PERFORM rkcy_inserted(TG_ARGV[0]);
    END IF;
    RETURN NULL;
END $$;
-- +goose StatementEnd

CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON warehouse FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('warehouse', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON district FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('district', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON customer FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('customer', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON history FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('history', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON orders FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('order', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON new_order FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('new_order_row', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON order_line FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('order_line', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON item FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('item', '');
CREATE OR REPLACE TRIGGER rkcy_guard BEFORE TRUNCATE OR DELETE OR UPDATE OR INSERT ON stock FOR EACH STATEMENT EXECUTE FUNCTION rkcy_guard('stock', '');
