-- +goose Up
-- Finished transactions, batched several to a row: one row each would cost the database more than
-- the transaction itself. internal/txnlog/history writes and searches this table.
CREATE TABLE rkcy_ended (
    id           bigint      GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    first        timestamptz NOT NULL, -- end time of the first transaction
    last         timestamptz NOT NULL, -- end time of the last transaction
    terms        bigint[]    NOT NULL, -- hashes of the search terms
    transactions bytea       NOT NULL  -- rkcy.v1.Response, each as field 1, in the S2 format
);
ALTER TABLE rkcy_ended ALTER terms SET STORAGE EXTERNAL, ALTER transactions SET STORAGE EXTERNAL;
CREATE INDEX ON rkcy_ended (last, id);
-- New entries wait in a pending list of up to 32 MiB and are then merged into the index in bulk.
CREATE INDEX ON rkcy_ended USING gin (terms) WITH (gin_pending_list_limit = 32768);

-- +goose Down
DROP TABLE rkcy_ended;
