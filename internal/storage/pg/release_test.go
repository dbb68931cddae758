package pg_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// sharedDatabase is a database that several releases use.
type sharedDatabase struct {
	t   *testing.T
	dsn string
	// first is the release that has created the table hero.
	first *pg.Target
}

func newSharedDatabase(t *testing.T, first rkcyimpl.Mapping) *sharedDatabase {
	t.Helper()
	d := &sharedDatabase{t: t, dsn: devpostgres.Test(t).NewDatabase(t)}
	_, err := pgmigrate.Up(t.Context(), d.dsn, nil, nil)
	d.must(err)
	d.first = openOne(t, d.dsn, first)
	d.exec(pg.Schema(first))
	d.wantReasons(d.first)
	return d
}

func (d *sharedDatabase) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *sharedDatabase) exec(sql string) {
	d.t.Helper()
	_, err := d.first.Pool().Exec(d.t.Context(), sql)
	d.must(err)
}

// release does what "db draft" and "db migrate" do for a compatible release.
func (d *sharedDatabase) release(mappings ...rkcyimpl.Mapping) *pg.Target {
	d.t.Helper()
	target, err := pg.Open(pg.Config{DSN: d.dsn, Mappings: mappings})
	d.must(err)
	d.t.Cleanup(target.Close)
	draft, err := target.Draft(d.t.Context())
	d.must(err)
	up, _, _ := strings.Cut(draft, "-- +goose Down")
	d.exec(up)
	d.must(target.CheckSchema(d.t.Context()))
	d.wantReasons(target)
	return target
}

// wantReasons records the models of a release, and checks its incompatibilities.
func (d *sharedDatabase) wantReasons(target *pg.Target, want ...string) {
	d.t.Helper()
	got, err := pg.RecordModels(d.t.Context(), target)
	d.must(err)
	if len(got) != len(want) || len(want) > 0 && !strings.Contains(got[0], want[0]) {
		d.t.Errorf("the incompatibilities are %q, want %q", got, want)
	}
}

func (d *sharedDatabase) want(target *pg.Target, concern, key string, want proto.Message) {
	d.t.Helper()
	found, err := target.Load(d.t.Context(), concern, []string{key})
	got := want.ProtoReflect().New().Interface()
	if err := errors.Join(err, proto.Unmarshal(found[key].GetValue(), got)); err != nil || !proto.Equal(got, want) {
		d.t.Errorf("%s %s is %v, %v; want %v", concern, key, got, err, want)
	}
}

func batchOf(concern string, changes ...*rkcyv1.Change) storageapi.Batch {
	return storageapi.Batch{Partition: storageapi.Partition{Concern: concern, Generation: 1}, Changes: changes}
}

// A running program learns the fields of two later releases, at any depth, although neither has all of them.
func TestOlderReleaseStoresNewerFields(t *testing.T) {
	const (
		fields = "string id = 1; Place home = 2; repeated Place trips = 3; map<string, Place> friends = 4; "
		more   = "int64 gold = 5; google.protobuf.Timestamp born = 6; optional uint64 rank = 7; " +
			"enum Mood { CALM = 0; WILD = 1; } Mood mood = 8;"
		place   = "string city = 1; string zip = 2;"
		example = `{"id":"h%d","home":{"city":"Bonn","zip":"1"},"trips":[{},{"zip":"2"}],"friends":{"b":{"zip":"3"}},` +
			`"gold":"7","born":"2001-02-03T04:05:06Z","rank":"0","mood":"WILD","title":"Dr"}`
	)
	first, parseFirst := heroAt(t, fields, "string city = 1;")
	second, _ := heroAt(t, fields+more, place)
	hotfix, _ := heroAt(t, fields+"string title = 9;", "string city = 1;")
	both, parse := heroAt(t, fields+more+"string title = 9;", place)
	d := newSharedDatabase(t, first)
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parseFirst(`{"id":"h0"}`), 1))))
	d.release(second)
	d.exec("ALTER TABLE hero ADD COLUMN title text NOT NULL DEFAULT ''")
	d.wantReasons(openOne(t, d.dsn, hotfix))
	for _, n := range []int{1, 300} { // upserts, and COPY
		var changes []*rkcyv1.Change
		for i := range n {
			c := storagetest.Put(parse(fmt.Sprintf(example, n+i)), 1)
			c.Origin, changes = rkcyv1.Origin_ORIGIN_CREATED, append(changes, c)
		}
		d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", changes...)))
		for _, m := range []rkcyimpl.Mapping{first, second, hotfix, both} {
			d.want(openOne(t, d.dsn, m), "hero", fmt.Sprint("h", n), parse(fmt.Sprintf(example, n)))
		}
	}
	d.must(pg.ReadSnapshot(t.Context(), openOne(t, d.dsn, first), "hero", func(s *pg.Snapshot) error {
		found, _, err := s.Load(t.Context(), []string{"h1"})
		got := both.New()
		d.must(proto.Unmarshal(found["h1"].GetValue(), got))
		if !proto.Equal(got, parse(fmt.Sprintf(example, 1))) {
			t.Errorf("a snapshot has %v", got)
		}
		return err
	}))

	// The migration of the hotfix is undone.
	d.exec("ALTER TABLE hero DROP COLUMN title")
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h1","gold":"8"}`), 2))))
	d.want(d.first, "hero", "h1", parse(`{"id":"h1","gold":"8"}`))
}

// A change that clears a new field has no unknown field, so only the number of the models reveals it.
func TestOlderReleaseClearsNewerField(t *testing.T) {
	first, _ := hero(t, "string id = 1;")
	second, parse := hero(t, "string id = 1; int64 gold = 2;")
	d := newSharedDatabase(t, first)
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h"}`), 1))))
	next := d.release(second)
	d.must(storagetest.WriteAll(t.Context(), next, batchOf("hero", storagetest.Put(parse(`{"id":"h","gold":"5"}`), 2))))
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h"}`), 3))))
	d.want(next, "hero", "h", parse(`{"id":"h"}`))
}

// If the older release loaded such a field as zero, its next change would overwrite the column.
func TestOlderReleaseStoresFieldThatWasTransient(t *testing.T) {
	first, _ := hero(t, `string id = 1; int64 gold = 2 [json_name = "unstored"];`)
	second, parse := hero(t, "string id = 1; int64 gold = 2;")
	d := newSharedDatabase(t, first)
	next := d.release(second)
	d.must(storagetest.WriteAll(t.Context(), next, batchOf("hero", storagetest.Put(parse(`{"id":"h","gold":"5"}`), 1))))
	d.want(d.first, "hero", "h", parse(`{"id":"h","gold":"5"}`))
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h","gold":"2"}`), 2))))
	d.want(next, "hero", "h", parse(`{"id":"h","gold":"2"}`))
}

func TestOlderReleaseWritesTablesOfNewerConcerns(t *testing.T) {
	first, parse := hero(t, "string id = 1; int64 gold = 2;")
	d := newSharedDatabase(t, first)
	accounts := account.AccountMapping()
	unique := storageapi.UniqueMapping("account_name", &rkcyimpl.IndexSource{Of: accounts, Field: "name"})
	entry, err := proto.Marshal(&rkcyv1.UniqueEntry{Value: "ann", Owner: "a"})
	d.must(err)
	transfer := []storageapi.Batch{
		batchOf("hero", storagetest.Put(parse(`{"id":"h","gold":"-5"}`), 1)),
		batchOf("account", storagetest.Put(&account.Account{Id: "a", Balance: 5}, 1)),
		batchOf("account_name", &rkcyv1.Change{Key: "ann", After: &rkcyv1.Instance{Value: entry, Version: 1}}),
	}
	if err := storagetest.Write(t.Context(), d.first, transfer...); !errors.Is(err, storageapi.ErrPermanent) {
		t.Fatalf("before the migration: %v", err)
	}
	next := d.release(first, accounts, unique)
	d.must(storagetest.WriteAll(t.Context(), d.first, transfer...))
	var sum int64
	d.must(next.Pool().QueryRow(t.Context(), "SELECT gold + balance FROM hero, account, account_name WHERE owner = account.id").Scan(&sum))
	d.want(next, "account", "a", &account.Account{Id: "a", Balance: 5})
	if sum != 0 {
		t.Errorf("the sum is %d", sum)
	}
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("account", storagetest.Delete("a"))))
	d.want(next, "account", "a", &account.Account{})
}

// A release is refused if it would not find the data of another one.
func TestConflictingReleaseIsRefused(t *testing.T) {
	first, _ := heroAt(t, "string id = 1; int64 coins = 2; Place home = 3;", "string city = 1; string zip = 2;")
	for _, c := range []struct{ fields, place, migration, want string }{
		{"int64 gold = 2;", "string city = 1; string zip = 2;",
			"ALTER TABLE hero ADD gold bigint NOT NULL DEFAULT 0, ALTER coins SET DEFAULT 0", `column = {name: "coins"}`},
		{"int64 coins = 2;", "string town = 1; string zip = 2;", "", "nested field number 1 as Place.city"},
		{"int64 coins = 2;", "string city = 1; string street = 3;", "", "Place.zip, but not Place.street"},
	} {
		d := newSharedDatabase(t, first)
		d.exec(c.migration)
		second, _ := heroAt(t, "string id = 1; Place home = 3;"+c.fields, c.place)
		if err := openOne(t, d.dsn, second).CheckSchema(t.Context()); txn.CodeOf(err) != errcode.FailedPrecondition ||
			!strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
		d.must(d.first.CheckSchema(t.Context()))
	}
}

// The recorded models stand in for the generated code of earlier releases, which a project may not have kept.
func TestReleaseThatWouldMisreadRowsIsRefused(t *testing.T) {
	release := func(roles, place string) rkcyimpl.Mapping {
		m, _ := heroAt(t, "string id = 1; Role role = 2; Place home = 3; enum Role {"+roles+"}", place)
		return m
	}
	const roles = "VIEWER = 0; EDITOR = 1; ADMIN = 2;"
	d := newSharedDatabase(t, release(roles, "int32 zip = 1;"))
	// A release without the last value is harmless by itself, but must not make the database forget that value.
	d.release(release("VIEWER = 0; EDITOR = 1;", "int64 zip = 1;"))
	for want, m := range map[string]rkcyimpl.Mapping{
		"value ADMIN had the number 2":           release("VIEWER = 0; COMMENTER = 1; EDITOR = 2; ADMIN = 3;", "int64 zip = 1;"),
		"for ADMIN, and would be read as GUEST":  release("VIEWER = 0; EDITOR = 1; GUEST = 2;", "int64 zip = 1;"),
		"Place.zip: number 1 had the type int64": release(roles+"OWNER = 3;", "int32 zip = 1;"),
	} {
		next := openOne(t, d.dsn, m)
		dryRun, err := pg.Incompatibilities(t.Context(), next)
		d.must(err)
		_, recordErr := pg.RecordModels(t.Context(), next)
		_, loadErr := next.Load(t.Context(), "hero", []string{"h"})
		for i, got := range []any{dryRun, pg.CheckStored(t.Context(), next), recordErr, next.CheckSchema(t.Context()), loadErr} {
			if !strings.Contains(fmt.Sprint(got), want) {
				t.Errorf("check %d gave %v, want %q", i, got, want)
			}
		}
	}
	d.must(errors.Join(d.first.CheckSchema(t.Context()), pg.CheckStored(t.Context(), d.first))) // a rollback
}

// Options are a part of the recorded model, although they change no column.
func TestReleaseThatChangesMeaningOfUniqueValuesIsRefused(t *testing.T) {
	release := func(email *rkcyv1.FieldOptions, where string) rkcyimpl.Mapping {
		m, _ := hero(t, "string id = 1; string email = 2; int32 shirt = 3;")
		return withOptions(t, m, func(d *descriptorpb.DescriptorProto) {
			d.Options, d.Field[1].Options = &descriptorpb.MessageOptions{}, &descriptorpb.FieldOptions{}
			proto.SetExtension(d.GetField()[1].GetOptions(), rkcyv1.E_Field, email)
			proto.SetExtension(d.GetOptions(), rkcyv1.E_Concern,
				&rkcyv1.ConcernOptions{Unique: []*rkcyv1.Unique{{Name: "hero_slot", Column: []string{"shirt"}, Where: where}}})
		})
	}
	d := newSharedDatabase(t, release(&rkcyv1.FieldOptions{Unique: true}, ""))
	for want, m := range map[string]rkcyimpl.Mapping{
		"were reserved with normalize: false":            release(&rkcyv1.FieldOptions{Unique: true, Normalize: true}, ""),
		"hero_slot were reserved for another definition": release(&rkcyv1.FieldOptions{Unique: true}, "(shirt > 0)"),
	} {
		next := openOne(t, d.dsn, m)
		_, recordErr := pg.RecordModels(t.Context(), next)
		_, loadErr := next.Load(t.Context(), "hero", []string{"h"})
		for i, got := range []error{pg.CheckStored(t.Context(), next), recordErr, next.CheckSchema(t.Context()), loadErr} {
			if !strings.Contains(fmt.Sprint(got), want) {
				t.Errorf("check %d gave %v, want %q", i, got, want)
			}
		}
	}
	d.must(pg.CheckStored(t.Context(), openOne(t, d.dsn, release(&rkcyv1.FieldOptions{}, "")))) // a field may cease to be unique
}

// signed opens the database with a function and a config Concern, whose messages have the given fields.
func (d *sharedDatabase) signed(m rkcyimpl.Mapping, request, config string) *pg.Target {
	d.t.Helper()
	in, _ := hero(d.t, request)
	instance, _ := hero(d.t, config)
	target, err := pg.Open(pg.Config{DSN: d.dsn, Mappings: []rkcyimpl.Mapping{m}, Signatures: pg.Signatures(
		[]txn.Function{{Name: "expire", NewInput: in.New, NewResult: m.New}}, nil,
		[]rkcyimpl.ConfigConcern{{Name: "prices", New: instance.New}},
	)})
	d.must(err)
	d.t.Cleanup(target.Close)
	return target
}

func TestSignaturesProtectWhatIsStored(t *testing.T) {
	const fields = "string id = 1; int64 cents = 2;"
	m, parse := hero(t, fields)
	d := newSharedDatabase(t, m)
	first := d.signed(m, fields, fields)
	payload, err := proto.Marshal(parse(`{"cents":"999"}`))
	d.must(err)
	// The call is inside a list of steps. No migration has recorded the signatures, so the first write must.
	call := storagetest.NewCall("hero", "h", "pay", txnstate.CallOrder{DueMs: 1})
	call.Call.Payload, err = proto.Marshal(&rkcyv1.StepList{Steps: []*rkcyv1.Step{{Function: "expire", Payload: payload}}})
	call.Call.Function = txnfunc.ListName
	d.must(err)
	d.must(storagetest.WriteAll(t.Context(), first, batchOf("hero", storagetest.Schedule(call))))
	for _, c := range []struct {
		request, config, conflict, note string
		refused                         bool
	}{
		{fields + "string memo = 3;", fields + "string memo = 3;", "", "", false},
		{"string id = 1; string cents = 2;", fields, "function expire has 1 pending call: Hero.cents", "", true},
		{"string id = 1;", fields, "field cents = 2 was removed", "", false},
		{"string id = 1; reserved 2; string amount = 3;", fields, "", "1 pending call with a removed field", false},
		{fields, "string id = 1; string cents = 2;", "config Concern prices: Hero.cents", "", true},
	} {
		next := d.signed(m, c.request, c.config)
		check, err := pg.CheckCalls(t.Context(), next)
		d.must(err)
		for _, pair := range [][2]string{{strings.Join(check.Conflicts, "\n"), c.conflict}, {strings.Join(check.Notes, "\n"), c.note}} {
			if got, want := pair[0], pair[1]; !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("%s: got %q, want %q", c.request, got, want)
			}
		}
		if err := pg.CheckStored(t.Context(), next); errors.Is(err, pg.ErrMisread) != c.refused {
			t.Errorf("%s: got %v, want refused = %v", c.request, err, c.refused)
		}
	}

	// A rollback must not make the database forget a field that pending calls may have.
	d.wantReasons(d.signed(m, fields+"int64 tip = 3;", fields+"int64 tip = 3;"))
	d.wantReasons(first)
	if check, err := pg.CheckCalls(t.Context(), first); err != nil || len(check.Conflicts) > 0 {
		t.Errorf("after a rollback, the dry run of the running release gave %q, %v", check.Conflicts, err)
	}
	// Nor must it miss a field that a hotfix adds, even once a manual conversion has deleted the models.
	d.wantReasons(d.signed(m, fields+"int64 fee = 4;", fields))
	d.exec("DELETE FROM rkcy_model")
	if err := pg.CheckStored(t.Context(), d.signed(m, fields+"string fee = 4;", fields)); !errors.Is(err, pg.ErrMisread) {
		t.Errorf("another type for the field of a hotfix gave %v", err)
	}
	reused := d.signed(m, fields+"string memo = 3;", fields)
	if _, err := pg.RecordModels(t.Context(), reused); !errors.Is(err, pg.ErrMisread) {
		t.Errorf("the reuse of a number gave %v", err)
	}
	// Only "db migrate" accepts the change once the call has ended, and not a write.
	d.must(storagetest.WriteAll(t.Context(), reused, batchOf("hero", storagetest.Unschedule(call))))
	if err := pg.CheckSignatures(t.Context(), reused); !errors.Is(err, pg.ErrUnaccepted) {
		t.Errorf("before the migration: %v", err)
	}
	d.wantReasons(reused)
	d.must(pg.CheckSignatures(t.Context(), reused))
}

// asMembership returns m with the option membership.
func asMembership(t *testing.T, m rkcyimpl.Mapping) rkcyimpl.Mapping {
	return withOptions(t, m, func(d *descriptorpb.DescriptorProto) {
		d.Options = &descriptorpb.MessageOptions{}
		proto.SetExtension(d.GetOptions(), rkcyv1.E_Concern, &rkcyv1.ConcernOptions{Membership: &rkcyv1.Membership{Role: "role"}})
	})
}

// withOptions returns m with the options that add sets in its message. The files of these tests cannot import them.
func withOptions(t *testing.T, m rkcyimpl.Mapping, add func(*descriptorpb.DescriptorProto)) rkcyimpl.Mapping {
	file := protodesc.ToFileDescriptorProto(m.New().ProtoReflect().Descriptor().ParentFile())
	add(file.GetMessageType()[0])
	built, err := protodesc.NewFile(file, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	m.New = func() proto.Message { return dynamicpb.NewMessage(built.Messages().Get(0)) }
	return m
}

func TestNamesInPendingCallsKeepTheirMeaning(t *testing.T) {
	release := func(fields, roles string) rkcyimpl.Mapping {
		m, _ := hero(t, "string id = 1; Role role = 2; enum Role { VIEWER = 0; "+roles+"}"+fields)
		return asMembership(t, m)
	}
	const note, admin = "string long_note = 3;", "ADMIN = 1;"
	d := newSharedDatabase(t, release(note, admin))
	payload, err := proto.Marshal(&rkcyv1.UpdatePayload{Paths: []string{"longNote"}})
	d.must(err)
	call := storagetest.NewCall("hero", "h", "edit", txnstate.CallOrder{DueMs: 1})
	call.Call = &rkcyv1.Step{Concern: "hero", Key: "h", Command: txn.CommandUpdate, Payload: payload}
	call.KeptRoles = []*rkcyv1.KeptRole{{Key: "acme/ann", Role: "ADMIN"}}
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Schedule(call))))
	want := func(m rkcyimpl.Mapping, conflict string, refused bool) {
		t.Helper()
		next := openOne(t, d.dsn, m)
		check, err := pg.CheckCalls(t.Context(), next)
		d.must(err)
		if got := strings.Join(check.Conflicts, "\n"); !strings.Contains(got, conflict) || (got == "") != (conflict == "") {
			t.Errorf("got %q, want %q", got, conflict)
		}
		if err := pg.CheckStored(t.Context(), next); errors.Is(err, pg.ErrMisread) != refused {
			t.Errorf("%s: got %v, want refused = %v", conflict, err, refused)
		}
	}
	want(release(note+"int64 level = 4;", admin+"OWNER = 2;"), "", false)
	want(release("string memo = 3;", admin), "lacks field hero.longNote, which has 1 pending call", false)
	want(release(note, `OWNER = 1; reserved "ADMIN";`), "lacks role ADMIN, which has 1 pending call", false)

	// The value of the update has only the old number, so the update would clear the new field.
	d.wantReasons(openOne(t, d.dsn, release("reserved 3;", admin)))
	reused := release("reserved 3; string long_note = 4;", admin)
	want(reused, "field hero.longNote has another number now", true)

	// Once the name has its new meaning, neither that release nor the next one is refused for its own updates.
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Unschedule(call))))
	target := d.release(reused)
	d.must(storagetest.WriteAll(t.Context(), target, batchOf("hero", storagetest.Schedule(call))))
	want(reused, "", false)
	want(release("reserved 3; string long_note = 4; int64 level = 5;", admin), "", false)
}

// The older program works until the newer one writes. It then stops rather than drop the field.
func TestFieldInHandWrittenMappingClosesTheWayBack(t *testing.T) {
	first, _ := hero(t, "string id = 1;")
	second, parse := hero(t, "string id = 1; int64 gold = 2;")
	second.Columns[1].Name = "purse"
	d := newSharedDatabase(t, first)
	d.exec("ALTER TABLE hero ADD purse bigint NOT NULL DEFAULT 0")
	next := openOne(t, d.dsn, second)
	d.wantReasons(next, "Hero.gold with a hand-written mapping")
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h"}`), 1))))
	d.must(storagetest.WriteAll(t.Context(), next, batchOf("hero", storagetest.Put(parse(`{"id":"h","gold":"5"}`), 2))))
	_, loadErr := d.first.Load(t.Context(), "hero", []string{"h"})
	writeErr := storagetest.Write(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h"}`), 3)))
	for _, err := range []error{loadErr, writeErr, d.first.CheckSchema(t.Context())} {
		if !strings.Contains(fmt.Sprint(err), "hand-written mapping") {
			t.Errorf("got %v", err)
		}
	}
}

// The instances that an older processor has cached lack the values that a migration gives to existing rows.
func TestFilledColumnIsIncompatible(t *testing.T) {
	first, _ := hero(t, "string id = 1;")
	second, parse := hero(t, "string id = 1; int64 gold = 2; repeated string skills = 3; string title = 4; "+
		"bytes photo = 5; bool active = 6; double luck = 7;")
	d := newSharedDatabase(t, first)
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h"}`), 1))))
	d.exec(
		`ALTER TABLE hero ADD gold bigint NOT NULL DEFAULT 100, ADD skills jsonb NOT NULL DEFAULT '[]', ADD title text NOT NULL DEFAULT '',
		ADD photo bytea NOT NULL DEFAULT '', ADD active boolean NOT NULL DEFAULT false, ADD luck double precision NOT NULL DEFAULT 0`)
	next := openOne(t, d.dsn, second)
	d.wantReasons(next, "column gold has values")
	d.must(storagetest.WriteAll(t.Context(), d.first, batchOf("hero", storagetest.Put(parse(`{"id":"h"}`), 2))))
	d.want(next, "hero", "h", parse(`{"id":"h","gold":"100"}`))
}

// A changed index needs a new name, which leaves the old table unused. The new one is not a renamed Concern.
func TestDraftOfIndexIgnoresUnusedTables(t *testing.T) {
	unused, _ := hero(t, "string id = 1;")
	accounts := account.AccountMapping()
	d := newSharedDatabase(t, unused)
	d.exec(pg.Schema(accounts))
	target, err := pg.Open(pg.Config{DSN: d.dsn, Mappings: []rkcyimpl.Mapping{
		accounts, storageapi.UniqueMapping("account_name", &rkcyimpl.IndexSource{Of: accounts, Field: "name"}),
	}})
	d.must(err)
	defer target.Close()
	if draft, err := target.Draft(t.Context()); err != nil || !strings.Contains(draft, "account_name") ||
		strings.Contains(draft, "by hand") {
		t.Errorf("the draft is %v\n%s", err, draft)
	}
}
