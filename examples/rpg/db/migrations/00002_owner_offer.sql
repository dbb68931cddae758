-- +goose Up
-- The users to whom players and characters belong.
ALTER TABLE player ADD COLUMN owner text COLLATE "C" NOT NULL DEFAULT '';
CREATE INDEX ON player (owner, id);
ALTER TABLE character ADD COLUMN owner text COLLATE "C" NOT NULL DEFAULT '';
CREATE INDEX ON character (owner, id);

-- Offer: the instances of Concern offer.
CREATE TABLE offer (
    id           text        PRIMARY KEY COLLATE "C",
    sender       text        NOT NULL COLLATE "C",
    recipient    text        NOT NULL COLLATE "C",
    lhs          jsonb,
    rhs          jsonb,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON offer (sender, id);
CREATE INDEX ON offer (recipient, id);

-- The lists of index by_recipient of Offer.
CREATE TABLE offer_by_recipient (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- The lists of index by_sender of Offer.
CREATE TABLE offer_by_sender (
    value        text        PRIMARY KEY COLLATE "C",
    entries      bytea       NOT NULL,
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
) WITH (fillfactor = 85);

-- +goose Down
DROP TABLE offer_by_sender;
DROP TABLE offer_by_recipient;
DROP TABLE offer;
ALTER TABLE character DROP COLUMN owner;
ALTER TABLE player DROP COLUMN owner;
