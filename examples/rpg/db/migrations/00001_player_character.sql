-- +goose Up
-- Player: the instances of Concern player.
CREATE TABLE player (
    id           text        PRIMARY KEY COLLATE "C",
    username     text        NOT NULL COLLATE "C",
    active       boolean     NOT NULL,
    limits_id    text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON player (username, id);

-- The values of Player.username that are taken.
CREATE TABLE player_username (
    value        text        PRIMARY KEY COLLATE "C",
    owner        text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- Character: the instances of Concern character.
CREATE TABLE character (
    id           text        PRIMARY KEY COLLATE "C",
    player_id    text        NOT NULL COLLATE "C",
    fullname     text        NOT NULL COLLATE "C",
    active       boolean     NOT NULL,
    currency     jsonb,
    items        jsonb       NOT NULL DEFAULT '[]',
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON character (player_id, id);
CREATE INDEX ON character ((COALESCE(((currency #>> '{gold}')::bigint), 0)) DESC, id);

-- The lists of index by_player_id of Character.
CREATE TABLE character_by_player_id (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- +goose Down
DROP TABLE character_by_player_id;
DROP TABLE character;
DROP TABLE player_username;
DROP TABLE player;
