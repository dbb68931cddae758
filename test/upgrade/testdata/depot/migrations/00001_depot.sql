-- +goose Up
CREATE TABLE wallet (
    id           text        PRIMARY KEY COLLATE "C",
    owner        text        NOT NULL COLLATE "C",
    label        text        NOT NULL COLLATE "C",
    town         text        NOT NULL COLLATE "C",
    balance      bigint      NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON wallet (owner COLLATE "C", id COLLATE "C");
CREATE TABLE wallet_label (
    value        text        PRIMARY KEY COLLATE "C",
    owner        text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE TABLE wallet_richest (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE TABLE safe (
    id           text        PRIMARY KEY COLLATE "C",
    balance      bigint      NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE TABLE verdict (
    id           text        PRIMARY KEY COLLATE "C",
    approved     boolean     NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
