package pg

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/compat"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A call can wait for months, so its messages are stored data too. Unlike a row it ends, and the messages may then
// change freely. The database therefore keeps their latest definition, and "db migrate" replaces it with an
// incompatible one only while no call is pending. See docs/design/releases.md#compatible-changes.

const (
	signatureTable = "rkcy_signature"

	selectSignatures = `SELECT name, messages, accepted FROM ` + signatureTable
	upsertSignature  = `INSERT INTO ` + signatureTable + ` AS s (name, messages, accepted) VALUES ($1, $2, ARRAY[$3::bytea])
ON CONFLICT (name) DO UPDATE SET messages = EXCLUDED.messages, accepted = array_append(array_remove(s.accepted, $3), $3)`
)

// ErrUnaccepted is wrapped by the error for incompatible signatures that RecordModels has yet to accept.
var ErrUnaccepted = errors.New("this program could misread what another release has stored")

// Signature names the messages that are stored for a function, a command or a config Concern.
type Signature struct {
	// name is both the key of the signature and its description, such as "command account.Deposit".
	name string
	// messages holds a request and a response, or the instance of a config Concern.
	messages []func() proto.Message
	// permanent is true for a config Concern, whose instances never expire.
	permanent bool
}

// Signatures returns the signatures of a program.
func Signatures(functions []txn.Function, concerns []rkcyimpl.Concern, configs []rkcyimpl.ConfigConcern) (all []Signature) {
	for _, f := range functions {
		all = append(all, Signature{name: functionName(f.Name, f.Saga), messages: []func() proto.Message{f.NewInput, f.NewResult}})
	}
	for _, d := range concerns {
		for _, c := range d.Commands {
			all = append(all, Signature{name: commandName(d.Name, c.Name), messages: []func() proto.Message{c.NewPayload, c.NewResult}})
		}
	}
	for _, c := range configs {
		all = append(all, Signature{name: "config Concern " + c.Name, messages: []func() proto.Message{c.New}, permanent: true})
	}
	return all
}

// functionName tells the two kinds apart, because a call of one cannot run as the other.
func functionName(name string, saga bool) string {
	if saga {
		return "saga " + name
	}
	return "function " + name
}

func commandName(concern, command string) string { return "command " + concern + "." + command }

// signatureRow is a row of the table of signatures.
type signatureRow struct {
	// messages holds encoded models, which have only a type. After a rollback, it has several definitions in a row.
	messages [][]byte
	// accepted holds the hashes of all definitions with which a program may start.
	accepted [][]byte
}

// signatureDiff compares one of the program's signatures with the recorded one.
type signatureDiff struct {
	Signature
	recorded signatureRow
	encoded  [][]byte
	hash     []byte
	// misread and unreserved hold the two kinds of compat.Change.
	misread, unreserved []string
	// kept holds the recorded definitions that know a number which the program does not.
	kept [][]byte
}

func (d *signatureDiff) isAccepted() bool {
	return slices.ContainsFunc(d.recorded.accepted, func(hash []byte) bool { return bytes.Equal(hash, d.hash) })
}

// diffSignatures returns the signatures that differ from the recorded ones or have no record, and the recorded names
// that own lacks.
func diffSignatures(ctx context.Context, db *pgxpool.Pool, own []Signature) (diffs []*signatureDiff, lacking []string, err error) {
	rows, err := db.Query(ctx, selectSignatures)
	if err != nil {
		return nil, nil, err
	}
	recorded := map[string]signatureRow{}
	var name string
	var row signatureRow
	_, err = pgx.ForEachRow(rows, []any{&name, &row.messages, &row.accepted}, func() error {
		recorded[name] = row
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	for _, s := range own {
		d, err := diffSignature(s, recorded[s.name])
		if err != nil {
			return nil, nil, txn.Errorf(errcode.Internal, "%w: the signature of %s: %w", storageapi.ErrPermanent, s.name, err)
		}
		if !slices.EqualFunc(d.encoded, d.recorded.messages, bytes.Equal) {
			diffs = append(diffs, d)
		}
		delete(recorded, s.name)
	}
	return diffs, slices.Sorted(maps.Keys(recorded)), nil
}

func diffSignature(s Signature, recorded signatureRow) (*signatureDiff, error) {
	d := &signatureDiff{Signature: s, recorded: recorded}
	hash := sha256.New()
	var descriptors []protoreflect.MessageDescriptor
	for _, newMessage := range s.messages {
		desc := newMessage().ProtoReflect().Descriptor()
		raw, err := pgtable.Model{Message: desc.FullName(), Desc: desc}.Encode()
		if err != nil {
			return nil, err
		}
		descriptors = append(descriptors, desc)
		d.encoded = append(d.encoded, raw)
		hash.Write(raw)
	}
	d.hash = hash.Sum(nil)
	for definition := range slices.Chunk(recorded.messages, len(s.messages)) {
		if slices.EqualFunc(definition, d.encoded, bytes.Equal) {
			continue
		}
		if err := d.compare(definition, descriptors); err != nil {
			return nil, err
		}
	}
	return d, nil
}

// compare adds the changes between one recorded definition and the program's messages.
func (d *signatureDiff) compare(definition [][]byte, now []protoreflect.MessageDescriptor) error {
	hasMore := false
	for i, raw := range definition {
		old, err := pgtable.DecodeModel(raw)
		if err != nil {
			return err
		}
		for _, change := range compat.Compare(old.Desc, now[i]) {
			list := &d.misread
			if change.Unreserved {
				list = &d.unreserved
				hasMore = true
			}
			if !slices.Contains(*list, change.String()) {
				*list = append(*list, change.String())
			}
		}
	}
	if hasMore {
		d.kept = append(d.kept, definition...)
	}
	return nil
}

// recordSignatures records the signatures of a program. It leaves out an incompatible one that has never been accepted,
// unless accept is true.
func recordSignatures(ctx context.Context, db *pgxpool.Pool, own []Signature, accept bool) error {
	if len(own) == 0 {
		return nil
	}
	diffs, _, err := diffSignatures(ctx, db, own)
	if err != nil || len(diffs) == 0 {
		return err
	}
	work := &pgx.Batch{}
	work.Queue(beginWrite)
	work.Queue("SELECT pg_advisory_xact_lock($1)", int64(modelLock)) // two programs could lock the rows in different orders
	for _, d := range diffs {
		switch {
		case len(d.misread) > 0 && !accept && !d.isAccepted():
		case len(d.misread) == 0:
			// After a rollback, pending calls may still have the newer fields, so their definition must stay. A hotfix
			// may add fields of its own, so its definition is needed too.
			work.Queue(upsertSignature, d.name, slices.Concat(d.kept, d.encoded), d.hash)
		default:
			work.Queue(upsertSignature, d.name, d.encoded, d.hash)
		}
	}
	work.Queue("COMMIT")
	return db.SendBatch(ctx, work).Close()
}

// CheckSignatures returns an error that wraps ErrUnaccepted if the program has changed a signature incompatibly. It does
// not look for pending calls: that can take long, and it could not tell which release has made them.
func CheckSignatures(ctx context.Context, t *Target) error {
	diffs, _, err := diffSignatures(ctx, t.pool, t.cfg.Signatures)
	if err != nil {
		return pgclient.SchemaError(err)
	}
	var changes []string
	for _, d := range diffs {
		if len(d.misread) > 0 && !d.isAccepted() {
			changes = append(changes, d.name)
		}
	}
	if len(changes) == 0 {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"%w, because it has changed the messages of %s; run \"db migrate\", which accepts that if nothing stored needs them",
		ErrUnaccepted, strings.Join(changes, ", "))
}
