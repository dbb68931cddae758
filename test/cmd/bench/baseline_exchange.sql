-- PlaceOrder of examples/exchange in PL/pgSQL. The SQL indexes serve the matching, and the same lists as the example's.
-- Side 1 buys and side 2 sells, as in the example.
CREATE TABLE market (id text PRIMARY KEY, name text NOT NULL);
CREATE TABLE account (id text COLLATE "C" PRIMARY KEY, volume bigint NOT NULL) WITH (fillfactor = 50);
CREATE INDEX ON account (volume DESC);
CREATE TABLE balance (
    owner text COLLATE "C", asset text COLLATE "C", amount bigint NOT NULL CHECK (amount >= 0), PRIMARY KEY (owner, asset)
) WITH (fillfactor = 50);

-- The id of an order is also its time priority.
CREATE SEQUENCE order_id;
CREATE TABLE orders (
    id bigint PRIMARY KEY, owner text COLLATE "C" NOT NULL, market text COLLATE "C" NOT NULL, side integer NOT NULL,
    price bigint NOT NULL, quantity bigint NOT NULL, remaining bigint NOT NULL, expires timestamptz
) WITH (fillfactor = 90);
CREATE INDEX ON orders (market, price DESC, id) WHERE side = 1;
CREATE INDEX ON orders (market, price, id) WHERE side = 2;
CREATE INDEX ON orders (owner, market, id);

CREATE TABLE trade (
    id bigserial, taker text COLLATE "C" NOT NULL, maker text COLLATE "C" NOT NULL, market text COLLATE "C",
    price bigint NOT NULL, quantity bigint NOT NULL, side integer NOT NULL, time timestamptz NOT NULL, PRIMARY KEY (market, id)
);
CREATE INDEX ON trade (taker, id);
CREATE INDEX ON trade (maker, id);

-- An advisory lock serializes the orders of a market, or two that cross could both enter the book. Its waiters queue
-- more cheaply than those of a row lock. The taker's balances change once, however many orders it matches.
CREATE FUNCTION place_order(
    key uuid, fingerprint bytea, taker text, base text, taker_side integer, limit_price bigint, size bigint, lifetime bigint
) RETURNS text[] LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    buys boolean := taker_side = 1;
    pays text := CASE WHEN buys THEN 'USD' ELSE base END;
    gets text := CASE WHEN buys THEN base ELSE 'USD' END;
    rest bigint := size;
    worth bigint := 0;
    number bigint;
    fill bigint;
    maker record;
    response text[];
BEGIN
    IF taker_side NOT IN (1, 2) OR least(limit_price, size) < 1 OR greatest(limit_price, size) > 1000000000 THEN
        RAISE 'invalid order';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtextextended(id, 0)) FROM market WHERE id = base;
    IF NOT FOUND THEN
        RAISE 'unknown market';
    END IF;
    number := nextval('order_id');
    UPDATE balance SET amount = amount - CASE WHEN buys THEN limit_price * size ELSE size END WHERE owner = taker AND asset = pays;
    IF NOT FOUND THEN
        RAISE 'no funds';
    END IF;

    WHILE rest > 0 LOOP
        IF buys THEN
            SELECT ctid, owner, price, remaining, expires INTO maker FROM orders
            WHERE market = base AND side = 2 AND price <= limit_price ORDER BY price, id LIMIT 1;
        ELSE
            SELECT ctid, owner, price, remaining, expires INTO maker FROM orders
            WHERE market = base AND side = 1 AND price >= limit_price ORDER BY price DESC, id LIMIT 1;
        END IF;
        EXIT WHEN NOT FOUND;
        IF maker.owner = taker OR maker.expires <= now() THEN
            DELETE FROM orders WHERE ctid = maker.ctid;
            UPDATE balance SET amount = amount + CASE WHEN buys THEN maker.remaining ELSE maker.price * maker.remaining END
            WHERE owner = maker.owner AND asset = gets;
            CONTINUE;
        END IF;
        fill := least(rest, maker.remaining);
        IF fill = maker.remaining THEN
            DELETE FROM orders WHERE ctid = maker.ctid;
        ELSE
            UPDATE orders SET remaining = remaining - fill WHERE ctid = maker.ctid;
        END IF;
        INSERT INTO trade VALUES (DEFAULT, taker, maker.owner, base, maker.price, fill, taker_side, now());
        INSERT INTO balance VALUES (maker.owner, pays, CASE WHEN buys THEN maker.price * fill ELSE fill END)
        ON CONFLICT (owner, asset) DO UPDATE SET amount = balance.amount + excluded.amount;
        UPDATE account SET volume = volume + maker.price * fill WHERE id = maker.owner;
        rest := rest - fill;
        worth := worth + maker.price * fill;
    END LOOP;

    IF rest < size THEN
        INSERT INTO balance VALUES (taker, gets, CASE WHEN buys THEN size - rest ELSE worth END)
        ON CONFLICT (owner, asset) DO UPDATE SET amount = balance.amount + excluded.amount;
        IF buys AND worth < limit_price * (size - rest) THEN
            UPDATE balance SET amount = amount + limit_price * (size - rest) - worth WHERE owner = taker AND asset = pays;
        END IF;
        UPDATE account SET volume = volume + worth WHERE id = taker;
    END IF;
    IF rest > 0 THEN
        INSERT INTO orders VALUES (number, taker, base, taker_side, limit_price, size, rest, now() + nullif(lifetime, 0) * interval '1 s');
    END IF;
    response := ARRAY[number::text, rest::text];
    INSERT INTO request VALUES (key, fingerprint, response);
    RETURN response;
END $$;
