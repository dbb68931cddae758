-- +goose Up
CREATE TABLE account (
    id           text        PRIMARY KEY COLLATE "C",
    balance      bigint      NOT NULL,
    holder       text        NOT NULL COLLATE "C",
    opened       jsonb,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
