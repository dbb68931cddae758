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

-- pgxStadium.hold as one statement.
CREATE FUNCTION hold(the_event text, the_buyer text, wanted int, the_key text, skip_locked boolean) RETURNS "order"
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    o "order";
    best "row";
    tickets int;
    original text;
    vacant bigint; -- bit n is set if seat n is free
    starts bigint; -- bit n is set if enough free seats begin at seat n
    seat_no int;
    chosen bigint;
BEGIN
    -- Without this lock, two requests of one buyer could both pass the check of the limit.
    PERFORM pg_advisory_xact_lock(hashtext(the_buyer));
    SELECT coalesce(sum(count) FILTER (WHERE event_id = the_event AND state <> 3), 0), max(id) FILTER (WHERE request_key = the_key)
    INTO tickets, original FROM "order" WHERE buyer = the_buyer;
    IF original IS NOT NULL THEN
        SELECT * INTO o FROM "order" WHERE id = original;
        RETURN o;
    END IF;
    IF tickets + wanted > 4 THEN
        RAISE 'over the limit';
    END IF;

    IF skip_locked THEN
        SELECT * INTO best FROM "row" WHERE event_id = the_event AND fits > 0 AND fits >= wanted
        ORDER BY rank LIMIT 1 FOR UPDATE SKIP LOCKED;
    ELSE
        SELECT * INTO best FROM "row" WHERE event_id = the_event AND fits > 0 AND fits >= wanted ORDER BY rank LIMIT 1 FOR UPDATE;
    END IF;
    IF NOT FOUND THEN
        RAISE 'sold out';
    END IF;
    vacant := (~best.taken) & ((1::bigint << best.width) - 1);
    starts := vacant;
    FOR i IN 1 .. wanted - 1 LOOP
        starts := starts & (vacant >> i);
    END LOOP;
    seat_no := bit_count(((starts & -starts) - 1)::bit(64)); -- the lowest bit that is set
    chosen := ((1::bigint << wanted) - 1) << seat_no;
    vacant := vacant & ~chosen;

    UPDATE "row" SET taken = taken | chosen, fits = CASE
        WHEN vacant & (vacant >> 1) & (vacant >> 2) & (vacant >> 3) <> 0 THEN 4
        WHEN vacant & (vacant >> 1) & (vacant >> 2) <> 0 THEN 3
        WHEN vacant & (vacant >> 1) <> 0 THEN 2
        ELSE (vacant <> 0)::int
    END WHERE id = best.id;
    INSERT INTO "order" (event_id, buyer, section_id, row_id, first, count, amount, expires_at, request_key)
    SELECT the_event, the_buyer, best.section_id, best.id, seat_no, wanted, price * wanted, now() + hold_seconds * interval '1s', the_key
    FROM block, event WHERE block.id = best.section_id AND event.id = the_event RETURNING * INTO o;
    UPDATE seat SET state = 1, order_id = o.id WHERE row_id = best.id AND n >= seat_no AND n < seat_no + wanted;
    RETURN o;
END $$;
