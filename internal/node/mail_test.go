package node

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
)

func TestMailSettingsAreCheckedByEachRoleThatRunsTheApplication(t *testing.T) {
	app := Application{Mail: mail.New(mail.Config{Addr: "127.0.0.1:587"})}
	for _, roles := range []Roles{{Edge: true}, {Processor: true}, {Storage: true}, {Portal: true}} {
		err := Config{Application: app, Roles: roles}.openMail()
		if refused := err != nil && strings.Contains(err.Error(), "SMTP_FROM"); refused == roles.Portal {
			t.Errorf("%+v: got %v", roles, err)
		}
	}
}

func TestFailingMailFailsStatus(t *testing.T) {
	failure := errors.New("the quota is used up")
	sender := mail.New(mail.Config{Deliver: func(context.Context, mail.Message) error { return failure }})
	cfg := Config{Application: Application{Mail: sender}, Roles: AllRoles(), Logger: slog.New(slog.DiscardHandler)}
	if err := cfg.openMail(); err != nil {
		t.Fatal(err)
	}
	_ = sender.Send(t.Context(), mail.Message{})
	if got := health.Failures(cfg.mailProblems()); len(got) != 1 || !strings.Contains(got[0], "the quota is used up") {
		t.Errorf("the failures are %q", got)
	}
	failure = nil
	_ = sender.Send(t.Context(), mail.Message{})
	if got := cfg.mailProblems(); len(got) > 0 {
		t.Errorf("after a success, the problems are %v", got)
	}
}
