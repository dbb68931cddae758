-- +goose Up
-- Delayed transactions and running sagas, as of the cut number in rkcy_position. Only a recovery reads them.
CREATE TABLE rkcy_pending (
    txn_id uuid  PRIMARY KEY,
    visit  bytea NOT NULL -- rkcy.v1.SuspendedVisit
);

-- +goose Down
DROP TABLE rkcy_pending;
