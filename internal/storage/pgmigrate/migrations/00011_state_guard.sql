-- +goose Up
-- The write guard of the tables whose rows may be the only copy of acknowledged work. Nothing would notice their loss.
-- +goose StatementBegin
CREATE FUNCTION rkcy_state_guard() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('rkcy.writer', true) IS DISTINCT FROM 'on' THEN
        RAISE EXCEPTION '% of table % is reserved for the platform, which may have no other copy of its rows', TG_OP, TG_TABLE_NAME
            USING ERRCODE = 'insufficient_privilege',
            HINT = 'End a transaction or a scheduled call with "txn cancel". To give up rows anyway, run '
                'SET LOCAL rkcy.writer = ''on'' in the same transaction.';
    END IF;
    RETURN NULL;
END
$$;
-- +goose StatementEnd
CREATE TRIGGER rkcy_state_guard BEFORE UPDATE OR DELETE OR TRUNCATE ON rkcy_scheduled
    FOR EACH STATEMENT EXECUTE FUNCTION rkcy_state_guard();
CREATE TRIGGER rkcy_state_guard BEFORE UPDATE OR DELETE OR TRUNCATE ON rkcy_pending
    FOR EACH STATEMENT EXECUTE FUNCTION rkcy_state_guard();
CREATE TRIGGER rkcy_state_guard BEFORE UPDATE OR DELETE OR TRUNCATE ON rkcy_rejected
    FOR EACH STATEMENT EXECUTE FUNCTION rkcy_state_guard();

-- +goose Down
DROP FUNCTION rkcy_state_guard CASCADE;
