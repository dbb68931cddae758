-- +goose Up
-- Idempotency records of ended transactions, many per row. internal/engine/idempotency defines the format.
CREATE TABLE rkcy_idempotency (
    id         bigint      GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    written    timestamptz NOT NULL DEFAULT now(), -- the window starts here
    generation bigint      NOT NULL,
    partition  integer     NOT NULL,
    hashed     boolean     NOT NULL, -- terms contains hashes, which processors load into their filters
    terms      bigint[]    NOT NULL, -- time intervals of UUIDv7 keys, and hashes of other keys
    hashes     bigint[]    NOT NULL, -- hashes of all keys
    blocks     bytea       NOT NULL  -- compressed records
);
ALTER TABLE rkcy_idempotency ALTER terms SET STORAGE EXTERNAL, ALTER hashes SET STORAGE EXTERNAL, ALTER blocks SET STORAGE EXTERNAL;
CREATE INDEX ON rkcy_idempotency (written);
CREATE INDEX ON rkcy_idempotency (id) WHERE hashed;
-- Every lookup reads the whole pending list, so it is short.
CREATE INDEX ON rkcy_idempotency USING gin (terms) WITH (gin_pending_list_limit = 512);

-- +goose Down
DROP TABLE rkcy_idempotency;
