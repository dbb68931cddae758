-- +goose Up
ALTER TABLE user_account ADD COLUMN identities jsonb NOT NULL DEFAULT '[]';
ALTER TABLE user_account ADD COLUMN former_email text COLLATE "C" NOT NULL DEFAULT '';
CREATE TABLE user_identity (
    id           text        PRIMARY KEY COLLATE "C",
    account      text        NOT NULL COLLATE "C",
    rkcy_version bigint      NOT NULL,
    rkcy_time    timestamptz NOT NULL
);
CREATE TABLE user_mailbox (
    id                    text                     PRIMARY KEY COLLATE "C",
    sign_ups              jsonb                    NOT NULL,
    sign_ups_full_at      timestamp with time zone,
    confirmations_full_at timestamp with time zone,
    rkcy_version          bigint                   NOT NULL,
    rkcy_time             timestamptz              NOT NULL
);

-- +goose Down
DROP TABLE user_identity, user_mailbox;
ALTER TABLE user_account DROP COLUMN identities, DROP COLUMN former_email;
