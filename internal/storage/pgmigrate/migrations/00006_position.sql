-- +goose Up
-- The log that this database is bound to, and how much of it the tables contain. The single row is
-- written in the same transaction as the changes, so a backup records its own position.
CREATE TABLE rkcy_position (
    single      boolean     PRIMARY KEY DEFAULT true CHECK (single),
    platform    text        NOT NULL,
    environment text        NOT NULL,
    log_id      text        NOT NULL,
    cut_number  bigint      NOT NULL, -- the tables contain exactly the transactions of earlier cut numbers
    time        timestamptz,          -- when that cut number began
    frontier    bytea,                -- rkcy.v1.Frontier
    diverged    text        NOT NULL  -- why the log no longer matches the tables; empty if it does
);

-- +goose Down
DROP TABLE rkcy_position;
