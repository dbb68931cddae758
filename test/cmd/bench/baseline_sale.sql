CREATE TABLE event (id text PRIMARY KEY, title text, hold_seconds int NOT NULL);
CREATE TABLE block (id text PRIMARY KEY, event_id text REFERENCES event, name text, rank int, price bigint);
CREATE TABLE "row" (
    id text PRIMARY KEY, event_id text, section_id text REFERENCES block, rank int, width int, taken bigint, fits int
);
CREATE INDEX ON "row" (event_id, rank) INCLUDE (fits) WHERE fits > 0;
CREATE TABLE "order" (
    id text PRIMARY KEY DEFAULT gen_random_uuid(), event_id text, buyer text, section_id text, row_id text, first int,
    count int, amount bigint, state int DEFAULT 0, expires_at timestamptz, request_key text, UNIQUE (buyer, request_key)
);
CREATE INDEX ON "order" (expires_at) WHERE state < 2;
CREATE TABLE seat (
    row_id text, n int, event_id text, section_id text, state int DEFAULT 0, order_id text, PRIMARY KEY (row_id, n)
);
-- SQL can count the free seats, so a hold need not update a counter that all buyers share.
CREATE VIEW section AS
SELECT b.*, (SELECT sum(width - bit_count(taken::bit(64))) FROM "row" WHERE section_id = b.id)::int AS free FROM block b;
