package compose

import (
	"errors"
	"net/http"
	"strings"
	"time"
)

// reminders is the code of a release whose new function sets a timer for itself.
const reminders = `package main

import (
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"

	shopv1 "shop/proto/shop/v1"
)

func (Service) Remind(tx txn.Tx, in *shopv1.ReadAccountRequest) (*shopv1.Amount, error) {
	shopv1.Accounts(tx).ScheduleCall(in.GetId(), "reminder", shopv1.ShopServiceRemind(in).At(tx.Now().Add(24*time.Hour)))
	return &shopv1.Amount{}, nil
}
`

// deployUnderLoad commits the project, and deploys it while transfers are made.
func deployUnderLoad(l *ledger) {
	l.commit()
	stop := l.load(l.t.Context())
	l.t.Log(l.must("make -s deploy"))
	l.t.Logf("the slowest transfer took %v", stop())
	l.wantRunning("HEAD")
}

// wantRunning checks that "status" names the commit with the given name in Git.
func (p *project) wantRunning(revision string) {
	p.t.Helper()
	commit := p.must("git rev-parse --short=12 " + revision)
	if status, _ := p.run("make status"); !strings.Contains(status, "commit: "+commit) {
		p.t.Fatalf("the status does not show the commit %s%s", commit, status)
	}
}

func deployNewFunction(l *ledger) {
	const proto = "proto/shop/v1/app.proto"
	if !strings.Contains(l.read(proto), "motto") {
		l.edit(proto, "int64 balance = 2;", "int64 balance = 2;\n  string motto = 9;")
		l.edit(proto, "  // Returns an account.", `  rpc Remind(ReadAccountRequest) returns (Amount) {
    option (rkcy.v1.function) = {};
    option (google.api.http) = {post: "/v1/reminders", body: "*"};
  }
  // Returns an account.`)
	}
	l.write("reminders.go", reminders)
	l.write("db/migrations/00009_motto.sql", "-- +goose Up\nALTER TABLE account ADD COLUMN motto text NOT NULL DEFAULT '';\n")
	l.must("make generate")
	deployUnderLoad(l)
	for _, call := range [][2]string{{"/v1/accounts", `{"id": "new", "motto": "onward"}`}, {"/v1/reminders", `{"id": "new"}`}} {
		if _, err := l.request(l.t.Context(), http.MethodPost, call[0], "", call[1]); err != nil {
			l.t.Fatal(err)
		}
	}
	l.await("the new column and the timer are written", func() error {
		if got := l.sql("SELECT motto FROM account WHERE id = 'new' AND EXISTS (SELECT FROM rkcy_scheduled)"); got != "onward" {
			return errors.New("it has " + got)
		}
		return nil
	})
}

func rollBackWithPendingTimer(l *ledger) {
	stop := l.load(l.t.Context())
	l.t.Log(l.must("make -s rollback"))
	l.t.Logf("the slowest transfer took %v", stop())
	l.wantRunning("HEAD~")
	if out := l.cli("txn list --state delayed"); !strings.Contains(out, "Remind") {
		l.t.Fatalf("the timer is not waiting:\n%s", out)
	}
	l.refuses("make rollback", "no previous version")
}

func undoRelease(l *ledger) {
	l.refuses("echo no | go tool rkcy undo", "WILL BE LOST")
	before := l.total()
	l.t.Log(l.must("echo shop | go tool rkcy undo"))
	if _, err := l.request(l.t.Context(), http.MethodGet, "/v1/accounts/new", "", ""); err == nil || errors.Is(err, errNoAnswer) {
		l.t.Fatalf("reading what the release has created: got %v, want no such account", err)
	}
	kept := l.sql("SELECT datname FROM pg_database WHERE datname LIKE 'app_undone%'")
	got := l.must("go tool rkcy compose exec -T postgres psql -U app -At -c 'SELECT max(motto) FROM account' " + kept)
	if got != "onward\n" {
		l.t.Fatalf("the kept database %q has the motto %q", kept, got)
	}
	l.recount()
	if l.total() == 0 || l.total() >= before {
		l.t.Fatalf("%d of %d transfers remain; want only those from before the release", l.total(), before)
	}
	l.must("git revert --no-edit HEAD")
	l.load(l.t.Context())()
}

func deployBrokenVersions(l *ledger) {
	const running = "podman inspect --format '{{.Image}} {{.State.Status}}' shop-app-1"
	before := l.must(running)
	for _, broken := range []struct{ file, text, want string }{
		{"db/migrations/00010_broken.sql", "-- +goose Up\nALTER TABLE missing ADD COLUMN a text;\n", "was not replaced"},
		{"crash.go", `package main; import "os"; func init() { if os.Args[1] == "run" { panic("crash") } }`, "is running again"},
	} {
		l.write(broken.file, broken.text)
		stop := l.load(l.t.Context())
		l.refuses("make deploy", broken.want)
		slowest := stop()
		l.t.Logf("with %s, the slowest transfer took %v", broken.file, slowest)
		if slowest > 2*time.Minute {
			l.t.Error("the deployment has waited for a timeout, although the program had exited")
		}
		l.must("rm " + broken.file)
		if now := l.must(running); now != before {
			l.t.Fatalf("the program is %q, and was %q", now, before)
		}
	}
}
