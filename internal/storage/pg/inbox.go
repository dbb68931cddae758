package pg

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
)

const (
	inboxTable = "rkcy_inbox"

	// inboxLock is the advisory lock held while serving the inbox. See also migrationLock.
	inboxLock = 0x726b6379_696e6278

	// readInbox reads the oldest pending commands. It never splits the commands that one database
	// transaction inserted, because they must run as one transaction.
	readInbox = `SELECT number, transaction::text, concern, key, command, payload::text, coalesce(begun, 'epoch') FROM ` + inboxTable + `
WHERE answered IS NULL AND transaction IN (SELECT transaction FROM ` + inboxTable +
		` WHERE answered IS NULL ORDER BY number LIMIT 1000) ORDER BY number`
	beginInbox  = `UPDATE ` + inboxTable + ` SET begun = now() WHERE number = ANY($1::bigint[]) AND begun IS NULL`
	answerInbox = `UPDATE ` + inboxTable +
		` AS i SET answered = CASE WHEN a.code <> '' THEN now() END, begun = CASE WHEN a.code <> '' THEN i.begun END,
 result = nullif(a.result, '')::jsonb, code = nullif(a.code, ''), error = nullif(a.error, '')
FROM unnest($1::bigint[], $2::text[], $3::text[], $4::text[]) AS a(number, result, code, error) WHERE i.number = a.number`
	trimInbox = `DELETE FROM ` + inboxTable + ` WHERE answered < now() - $1::interval`

	// InboxRetention is how long a command stays in the inbox after its response is recorded.
	InboxRetention = 7 * 24 * time.Hour
)

// Serve implements sink.Inbox.
func (t *Target) Serve(ctx context.Context, run func(context.Context, []sink.InboxRequest) []sink.InboxResponse) (answered int, err error) {
	err = t.transact(ctx, func(tx pgx.Tx) error {
		var mine bool
		if err := tx.QueryRow(ctx, "SELECT pg_try_advisory_xact_lock($1)", int64(inboxLock)).Scan(&mine); err != nil || !mine {
			return err
		}
		rows, err := tx.Query(ctx, readInbox)
		if err != nil {
			return err
		}
		requests, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (r sink.InboxRequest, err error) {
			err = row.Scan(&r.Number, &r.Transaction, &r.Concern, &r.Key, &r.Command, &r.Payload, &r.Begun)
			if r.Begun.Equal(time.Unix(0, 0)) {
				r.Begun = time.Time{}
			}
			return r, err
		})
		if err != nil || len(requests) == 0 {
			return err
		}
		numbers := make([]int64, len(requests))
		for i, r := range requests {
			numbers[i] = r.Number
		}
		// Record the start before any command can take effect. Use a separate connection, so that
		// the record survives a rollback of tx.
		if _, err := t.pool.Exec(ctx, beginInbox, numbers); err != nil {
			return err
		}
		var results, codes, errors []string
		numbers = numbers[:0]
		for _, a := range run(ctx, requests) {
			// One response that the table rejects would keep all others from being recorded.
			if err := pgtype.CheckJSON(string(a.Result)); len(a.Result) > 0 && err != nil {
				a.Result, a.Error = nil, "the result cannot be stored: "+err.Error()
			}
			numbers, results = append(numbers, a.Number), append(results, string(a.Result))
			codes, errors = append(codes, a.Code), append(errors, storableText(a.Error))
			if a.Code != "" {
				answered++
			}
		}
		if len(numbers) == 0 {
			return nil
		}
		if _, err := tx.Exec(ctx, answerInbox, numbers, results, codes, errors); err != nil {
			return err
		}
		_, err = tx.Exec(ctx, trimInbox, InboxRetention)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("postgres: inbox: %w", Describe(err))
	}
	return answered, nil
}
