-- +goose Up
-- How each release has stored each Concern. With it, an older program reads and writes the fields and tables that it
-- does not define.
CREATE TABLE rkcy_model (
    concern text   NOT NULL,
    hash    bytea  NOT NULL, -- of model
    model   bytea  NOT NULL,
    number  bigint NOT NULL, -- increases whenever a program records its models
    PRIMARY KEY (concern, hash)
);
CREATE INDEX ON rkcy_model (number);

-- The messages of each function, command and config Concern. A release must be able to read the stored ones.
CREATE TABLE rkcy_signature (
    name     text    PRIMARY KEY,
    messages bytea[] NOT NULL,
    accepted bytea[] NOT NULL -- the hashes of the definitions with which a program may start
);

-- +goose Down
DROP TABLE rkcy_model, rkcy_signature;
