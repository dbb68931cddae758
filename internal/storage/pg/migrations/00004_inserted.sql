-- +goose Up
-- For each Concern, the last database transaction in which a migration, a trigger or a person may have added keys to its
-- table. When that changes, processors read the table's keys again.
CREATE TABLE rkcy_insertion (
    concern text PRIMARY KEY,
    xact    xid8 NOT NULL
);

-- Write guards call this function when they allow such a write. It runs with its owner's privileges, not the caller's.
-- +goose StatementBegin
CREATE FUNCTION rkcy_inserted(text) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT AS $$
    INSERT INTO rkcy_insertion VALUES ($1, pg_current_xact_id())
    ON CONFLICT (concern) DO UPDATE SET xact = EXCLUDED.xact WHERE rkcy_insertion.xact <> EXCLUDED.xact;
$$;
-- +goose StatementEnd

-- +goose Down
DROP FUNCTION rkcy_inserted;
DROP TABLE rkcy_insertion;
