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

-- +goose Down
DROP TABLE rkcy_model;
