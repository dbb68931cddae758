-- +goose Up
-- Metadata for rows of imported tables, which lack the columns rkcy_version
-- and rkcy_time. A row without an entry has version 1.
CREATE TABLE rkcy_instance (
    concern text        NOT NULL,
    key     text        NOT NULL,
    version bigint      NOT NULL,
    time    timestamptz NOT NULL,
    PRIMARY KEY (concern, key)
);

-- The highest version at which an instance of any table was deleted, for each group of keys. A new instance starts
-- above it, so that an ETag of its predecessor cannot match.
CREATE TABLE rkcy_deleted (
    concern   text    NOT NULL,
    key_group integer NOT NULL, -- 16 bits of a hash of the key
    version   bigint  NOT NULL,
    PRIMARY KEY (concern, key_group)
);

-- +goose Down
DROP TABLE rkcy_instance, rkcy_deleted;
