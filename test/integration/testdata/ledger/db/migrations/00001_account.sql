-- +goose Up
CREATE TABLE account (
    id           text        PRIMARY KEY,
    balance      bigint      NOT NULL,
    holder       text        NOT NULL,
    opened       jsonb,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
