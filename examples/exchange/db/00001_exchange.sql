-- +goose Up
-- Account: the instances of Concern account.
CREATE TABLE account (
    id           text        PRIMARY KEY COLLATE "C",
    balances     jsonb       NOT NULL,
    volume       bigint      NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON account (volume DESC, id);

-- Market: the instances of Concern market.
CREATE TABLE market (
    id           text        PRIMARY KEY COLLATE "C",
    name         text        NOT NULL COLLATE "C",
    sequence     bigint      NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- Order: the instances of Concern order.
CREATE TABLE orders (
    id           text                     PRIMARY KEY COLLATE "C",
    owner        text                     NOT NULL COLLATE "C",
    market       text                     NOT NULL COLLATE "C",
    side         integer                  NOT NULL,
    price        bigint                   NOT NULL,
    quantity     bigint                   NOT NULL,
    remaining    bigint                   NOT NULL,
    sequence     bigint                   NOT NULL,
    expires      timestamp with time zone,
    rkcy_version bigint                   NOT NULL,
    rkcy_time    timestamptz              NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON orders (market, side, price, id);
CREATE INDEX ON orders (owner, market, sequence DESC, id);

-- The lists of index bids of Order.
CREATE TABLE order_bids (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- The lists of index asks of Order.
CREATE TABLE order_asks (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- Trade: the instances of Concern trade.
CREATE TABLE trade (
    id           text                     PRIMARY KEY COLLATE "C",
    taker        text                     NOT NULL COLLATE "C",
    maker        text                     NOT NULL COLLATE "C",
    market       text                     NOT NULL COLLATE "C",
    price        bigint                   NOT NULL,
    quantity     bigint                   NOT NULL,
    side         integer                  NOT NULL,
    sequence     bigint                   NOT NULL,
    time         timestamp with time zone,
    rkcy_version bigint                   NOT NULL,
    rkcy_time    timestamptz              NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON trade (market, sequence DESC, id);
CREATE INDEX ON trade (taker, id);
CREATE INDEX ON trade (maker, id);

-- Withdrawal: the instances of Concern withdrawal.
CREATE TABLE withdrawal (
    id           text        PRIMARY KEY COLLATE "C",
    owner        text        NOT NULL COLLATE "C",
    funds        jsonb,
    address      text        NOT NULL COLLATE "C",
    reference    text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON withdrawal (owner, id);

-- +goose Down
DROP TABLE withdrawal, trade, order_asks, order_bids, orders, market, account;
