-- +goose Up
-- A copy of the audit log, the pauses and the progress of schedules, from which a recovery restores them.
CREATE TABLE rkcy_platform (
    single      boolean PRIMARY KEY DEFAULT true CHECK (single),
    log_id      text    NOT NULL,
    next_offset bigint  NOT NULL, -- in the platform topic of that log
    state       bytea   NOT NULL  -- rkcy.v1.PlatformSnapshot
);

-- The erasures that this database has been through. A restored backup lacks the later ones.
CREATE TABLE rkcy_erasure (
    id text PRIMARY KEY -- in the audit log
);

-- +goose Down
DROP TABLE rkcy_platform, rkcy_erasure;
