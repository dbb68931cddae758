-- +goose Up
CREATE TABLE show (
    id           text        PRIMARY KEY COLLATE "C",
    title        text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE show_title (
    value        text        PRIMARY KEY COLLATE "C",
    owner        text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE seat (
    id           text        PRIMARY KEY COLLATE "C",
    show_id      text        NOT NULL COLLATE "C",
    price        bigint      NOT NULL,
    state        integer     NOT NULL,
    holder       text        NOT NULL COLLATE "C",
    payment_id   text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE INDEX ON seat (show_id, state, price, id);
CREATE INDEX ON seat (holder, id);
CREATE TABLE seat_available (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE seat_by_show_id (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE user_account (
    id              text                     PRIMARY KEY COLLATE "C",
    email           text                     NOT NULL COLLATE "C",
    name            text                     NOT NULL COLLATE "C",
    email_confirmed boolean                  NOT NULL,
    disabled        boolean                  NOT NULL,
    password_hash   text                     NOT NULL COLLATE "C",
    logins          jsonb                    NOT NULL,
    devices         jsonb                    NOT NULL,
    links           jsonb                    NOT NULL,
    guesses_full_at timestamp with time zone,
    mails_full_at   timestamp with time zone,
    rkcy_version    bigint                   NOT NULL,
    rkcy_time       timestamptz              NOT NULL
);
CREATE TABLE user_account_email (
    value        text        PRIMARY KEY COLLATE "C",
    owner        text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE user_account_name (
    value        text        PRIMARY KEY COLLATE "C",
    owner        text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE user_revocations (
    id               text                     PRIMARY KEY COLLATE "C",
    entries          jsonb                    NOT NULL,
    previous         text                     NOT NULL COLLATE "C",
    previous_expires timestamp with time zone,
    rkcy_version     bigint                   NOT NULL,
    rkcy_time        timestamptz              NOT NULL
);

-- +goose Down
DROP TABLE show, show_title, seat, seat_available, seat_by_show_id;
DROP TABLE user_account, user_account_email, user_account_name, user_revocations;
