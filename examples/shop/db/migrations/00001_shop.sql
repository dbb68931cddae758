-- +goose Up
-- Product: the instances of Concern product.
CREATE TABLE product (
    id           text        PRIMARY KEY COLLATE "C",
    name         text        NOT NULL COLLATE "C",
    price        bigint      NOT NULL,
    stock        bigint      NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON product (name, id);

-- Cart: the instances of Concern cart.
CREATE TABLE cart (
    id           text        PRIMARY KEY COLLATE "C",
    items        jsonb       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- Order: the instances of Concern order.
CREATE TABLE orders (
    id            text        PRIMARY KEY COLLATE "C",
    email         text        NOT NULL COLLATE "C",
    items         jsonb       NOT NULL,
    total         bigint      NOT NULL,
    status        integer     NOT NULL,
    payment_id    text        NOT NULL COLLATE "C",
    payment_state integer     NOT NULL,
    cart_id       text        NOT NULL COLLATE "C",
    rkcy_version  bigint      NOT NULL,
    rkcy_time     timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON orders (email, id DESC);

-- Report: the instances of Concern report.
CREATE TABLE report (
    id           text        PRIMARY KEY COLLATE "C",
    orders       bigint      NOT NULL,
    revenue      bigint      NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- +goose Down
DROP TABLE report;
DROP TABLE orders;
DROP TABLE cart;
DROP TABLE product;
