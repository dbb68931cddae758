-- +goose Up
ALTER TABLE seat ADD COLUMN held_until timestamp with time zone;

-- +goose Down
ALTER TABLE seat DROP COLUMN held_until;
