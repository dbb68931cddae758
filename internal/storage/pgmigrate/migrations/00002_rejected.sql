-- +goose Up
-- The last change of each instance whose row was rejected. It supersedes the row.
CREATE TABLE rkcy_rejected (
    concern    text        NOT NULL,
    key        text        NOT NULL,
    generation bigint      NOT NULL,
    partition  integer     NOT NULL,
    change     bytea       NOT NULL,
    reason     text        NOT NULL,
    since      timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (concern, key)
);

-- +goose Down
DROP TABLE rkcy_rejected;
