-- +goose Up
-- Commands that other programs submit through the database. Commands inserted together run as one transaction.
CREATE TABLE rkcy_inbox (
    number      bigint      GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    transaction uuid        NOT NULL DEFAULT gen_random_uuid(),
    concern     text        NOT NULL,
    key         text        NOT NULL,
    command     text        NOT NULL,
    payload     jsonb       NOT NULL DEFAULT '{}',
    created     timestamptz NOT NULL DEFAULT now(),
    -- The platform writes the rest: the earliest time the command may have started, and the response.
    begun       timestamptz,
    answered    timestamptz,
    result      jsonb,
    code        text,
    error       text
);
CREATE INDEX ON rkcy_inbox (number) WHERE answered IS NULL;
CREATE INDEX ON rkcy_inbox (answered) WHERE answered IS NOT NULL;
CREATE INDEX ON rkcy_inbox (transaction);

-- +goose Down
DROP TABLE rkcy_inbox;
