-- +goose Up
CREATE TABLE show (
    id           text        PRIMARY KEY,
    title        text        NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE show_title (
    value        text        PRIMARY KEY,
    owner        text        NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE seat (
    id           text        PRIMARY KEY,
    show_id      text        NOT NULL,
    price        bigint      NOT NULL,
    state        integer     NOT NULL,
    holder       text        NOT NULL,
    payment_id   text        NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE INDEX ON seat (show_id, state, price, id);
CREATE INDEX ON seat (holder, id);
CREATE TABLE seat_available (
    value        text        PRIMARY KEY,
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE seat_by_show_id (
    value        text        PRIMARY KEY,
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);

-- +goose Down
DROP TABLE show, show_title, seat, seat_available, seat_by_show_id;
