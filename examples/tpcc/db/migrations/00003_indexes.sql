-- +goose Up
-- The lists of the secondary indexes. The platform fills them from existing rows at its first start.

CREATE TABLE rkcy_customer_by_name (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

CREATE TABLE rkcy_order_by_customer (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

CREATE TABLE rkcy_new_order_row_by_district (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
