-- +goose Up
-- The columns of the option version_columns, without which each row would be written to rkcy_instance too. They are NULL
-- until the platform next writes a row, and its version is read from rkcy_instance until then.
ALTER TABLE warehouse ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE district ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE customer ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE history ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE orders ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE new_order ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE order_line ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE item ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
ALTER TABLE stock ADD COLUMN IF NOT EXISTS rkcy_version bigint, ADD COLUMN IF NOT EXISTS rkcy_time timestamptz;
