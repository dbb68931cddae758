-- +goose Up
-- The outcome records of ended transactions, many per row: one row each would cost the database more than the
-- transaction itself. Retries find them by idempotency key, and the history by search terms.
-- internal/storage/history defines the format.
CREATE TABLE rkcy_outcome (
    id         bigint      GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    written    timestamptz NOT NULL DEFAULT now(), -- the idempotency window starts here
    first      timestamptz NOT NULL, -- end time of the first transaction
    last       timestamptz NOT NULL, -- end time of the last transaction
    generation bigint      NOT NULL, -- if hashed, the generation and the partition that coordinate the keys
    partition  integer     NOT NULL,
    hashed     boolean     NOT NULL, -- key_terms contains hashes, which processors load into their filters
    history    boolean     NOT NULL, -- the history was on; otherwise the row exists only for retries
    key_terms  bigint[]    NOT NULL, -- time intervals of UUIDv7 keys, and hashes of other keys
    hashes     bigint[]    NOT NULL, -- hashes of all keys
    terms      bigint[]    NOT NULL, -- hashes of the search terms
    records    bytea       NOT NULL  -- compressed
);
ALTER TABLE rkcy_outcome ALTER key_terms SET STORAGE EXTERNAL, ALTER hashes SET STORAGE EXTERNAL,
    ALTER terms SET STORAGE EXTERNAL, ALTER records SET STORAGE EXTERNAL;
CREATE INDEX ON rkcy_outcome (last, id);
CREATE INDEX ON rkcy_outcome (written) WHERE NOT history;
CREATE INDEX ON rkcy_outcome (id) WHERE hashed;
-- New entries wait in a pending list, and are then merged into the index in bulk. Every lookup reads the whole list,
-- and an update waits for the merge, so the lists are short.
CREATE INDEX ON rkcy_outcome USING gin (key_terms) WITH (gin_pending_list_limit = 512);
CREATE INDEX ON rkcy_outcome USING gin (terms) WITH (gin_pending_list_limit = 4096);

-- +goose Down
DROP TABLE rkcy_outcome;
