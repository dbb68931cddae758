-- +goose Up
-- The applied offset of each storage partition, written in the same transaction
-- as the rows. last_number is the sequence number of the last applied change.
CREATE TABLE rkcy_applied_offset (
    concern     text        NOT NULL,
    generation  bigint      NOT NULL,
    partition   integer     NOT NULL,
    next_offset bigint      NOT NULL CHECK (next_offset >= 0),
    last_number bigint      NOT NULL,
    updated     timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (concern, generation, partition)
);

-- +goose Down
DROP TABLE rkcy_applied_offset;
