-- +goose Up
-- For each Concern, the last database transaction in which a migration, a trigger or a person may have changed its
-- table. When that changes, processors read the table's keys again, and drop its preloaded rows.
CREATE TABLE rkcy_insertion (
    concern  text    PRIMARY KEY,
    xact     xid8    NOT NULL,
    migrated boolean NOT NULL -- a migration has written to the table, so it may have rows that the log has never had
);

-- Whether each unique field and secondary index agrees with the rows of this database. It does if its state is
-- 'complete' and it is not stale.
CREATE TABLE rkcy_index (
    name     text    PRIMARY KEY,
    concern  text    NOT NULL,               -- the indexed Concern
    layout   bigint  NOT NULL,               -- a hash of the index's definition
    state    text    NOT NULL CHECK (state IN ('filling', 'incomplete', 'complete')),
    stale    boolean NOT NULL DEFAULT false, -- rows have changed outside the log, and no rebuild has begun since
    revision bigint  NOT NULL DEFAULT 0,     -- the index revision of the log at which the state was last known
    compared bigint  NOT NULL DEFAULT 0,     -- the last cut at which a build has found no difference in this database
    -- The progress of a backfill:
    cursor   text,                           -- the key of the last row that it has read; NULL after the last one
    changed  boolean NOT NULL DEFAULT false, -- the log has written entries too
    done     bigint  NOT NULL DEFAULT 0,
    total    bigint  NOT NULL DEFAULT 0
);

-- The entries that a backfill or a build has yet to add to an index, or to remove from it.
CREATE TABLE rkcy_index_entry (
    name     text    NOT NULL,
    missing  boolean NOT NULL,
    value    text    COLLATE "C" NOT NULL,
    sort_key bytea   NOT NULL,
    key      text    COLLATE "C" NOT NULL
);
CREATE INDEX ON rkcy_index_entry (name, missing, value);
-- The table has no primary key. Without this, a publication FOR ALL TABLES would make PostgreSQL reject every deletion.
ALTER TABLE rkcy_index_entry REPLICA IDENTITY FULL;

-- Write guards call this function when they allow such a write. It runs with its owner's privileges, not the caller's.
-- +goose StatementBegin
CREATE FUNCTION rkcy_inserted(text) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT AS $$
    INSERT INTO rkcy_insertion VALUES ($1, pg_current_xact_id(),
        current_setting('application_name') = 'rkcy migrate' AND pg_trigger_depth() > 0) -- installing a guard writes no row
    ON CONFLICT (concern) DO UPDATE SET xact = EXCLUDED.xact, migrated = rkcy_insertion.migrated OR EXCLUDED.migrated
    WHERE rkcy_insertion.xact <> EXCLUDED.xact;
    -- The lock keeps a rebuild from clearing an earlier flag before this write is visible to it.
    SELECT FROM rkcy_index WHERE $1 IN (concern, name) ORDER BY name FOR UPDATE;
    UPDATE rkcy_index SET stale = true WHERE $1 IN (concern, name) AND NOT stale;
$$;
-- +goose StatementEnd

-- +goose Down
DROP FUNCTION rkcy_inserted;
DROP TABLE rkcy_insertion, rkcy_index, rkcy_index_entry;
