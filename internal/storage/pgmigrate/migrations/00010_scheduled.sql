-- +goose Up
-- The scheduled calls, as of the cut number in rkcy_position. Processors load them as their time approaches.
CREATE TABLE rkcy_scheduled (
    concern  text COLLATE "C" NOT NULL, -- concern and key identify the instance that names the call
    key      text COLLATE "C" NOT NULL,
    name     text COLLATE "C" NOT NULL,
    txn_id   uuid   NOT NULL,
    due_ms   bigint NOT NULL, -- Unix ms
    position bigint NOT NULL, -- orders the calls that are due at the same time
    end_user bytea  NOT NULL, -- a hash of the caller if that is an end user, and otherwise empty
    bytes    bigint NOT NULL, -- the memory that the call takes in a processor
    txn      bytea  NOT NULL, -- rkcy.v1.Transaction
    PRIMARY KEY (concern, key, name)
);
-- The condition is always true. It keeps the planner from using this index to look up a name, as it would for a Concern
-- that its statistics lack.
CREATE INDEX rkcy_scheduled_order ON rkcy_scheduled (concern, due_ms, position) WHERE bytes > 0;
CREATE INDEX rkcy_scheduled_txn_id ON rkcy_scheduled (txn_id);

-- The sums of rkcy_scheduled for each end user. The row with an empty end_user covers all calls of its Concern.
CREATE TABLE rkcy_scheduled_total (
    end_user bytea  NOT NULL,
    concern  text   NOT NULL,
    calls    bigint NOT NULL,
    bytes    bigint NOT NULL,
    PRIMARY KEY (end_user, concern)
);
CREATE INDEX rkcy_scheduled_total_bytes ON rkcy_scheduled_total (bytes);

-- Triggers keep the sums, so that they are also right after an operator has deleted calls. Rows are never updated.
-- A plan that was cached while the sums were few must not keep scanning them.
-- +goose StatementBegin
CREATE FUNCTION rkcy_count_scheduled() RETURNS trigger LANGUAGE plpgsql
SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off AS $$
DECLARE
    sign int := CASE TG_OP WHEN 'INSERT' THEN 1 ELSE -1 END;
BEGIN
    INSERT INTO rkcy_scheduled_total AS t
    SELECT coalesce(end_user, ''), concern, sign * count(*), sign * sum(bytes) FROM changed
    GROUP BY GROUPING SETS ((end_user, concern), (concern)) HAVING end_user IS DISTINCT FROM ''
    ON CONFLICT (end_user, concern) DO UPDATE SET calls = t.calls + EXCLUDED.calls, bytes = t.bytes + EXCLUDED.bytes;
    DELETE FROM rkcy_scheduled_total WHERE bytes = 0;
    RETURN NULL;
END
$$;
-- +goose StatementEnd
CREATE TRIGGER rkcy_count_inserted AFTER INSERT ON rkcy_scheduled REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION rkcy_count_scheduled();
CREATE TRIGGER rkcy_count_deleted AFTER DELETE ON rkcy_scheduled REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION rkcy_count_scheduled();

-- +goose Down
DROP TABLE rkcy_scheduled, rkcy_scheduled_total;
DROP FUNCTION rkcy_count_scheduled;
