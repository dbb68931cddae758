-- +goose Up
-- Player: the instances of Concern player.
CREATE TABLE player (
    id           text        PRIMARY KEY,
    username     text        NOT NULL,
    active       boolean     NOT NULL,
    limits_id    text        NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE INDEX ON player USING hash (username);

-- The values of Player.username that are taken.
CREATE TABLE player_username (
    value        text        PRIMARY KEY,
    owner        text        NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);

-- Character: the instances of Concern character.
CREATE TABLE character (
    id           text        PRIMARY KEY,
    player_id    text        NOT NULL,
    fullname     text        NOT NULL,
    active       boolean     NOT NULL,
    currency     jsonb,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE INDEX ON character USING hash (player_id);
CREATE INDEX ON character ((COALESCE(((currency #>> '{gold}')::bigint), 0)) DESC, id DESC);

-- The lists of index by_player_id of Character.
CREATE TABLE character_by_player_id (
    value        text        PRIMARY KEY,
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);

-- The items of a character, in order of position.
CREATE TABLE character_item (
    character_id text    NOT NULL,
    position     integer NOT NULL,
    id           text    NOT NULL,
    description  text    NOT NULL,
    PRIMARY KEY (character_id, position)
);
CREATE INDEX ON character_item USING hash (id);

-- +goose Down
DROP TABLE character_item;
DROP TABLE character_by_player_id;
DROP TABLE character;
DROP TABLE player_username;
DROP TABLE player;
