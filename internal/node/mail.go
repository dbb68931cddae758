package node

import (
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// mailSender returns the application's sender, or nil if it has none or the node runs none of its code.
func (c Config) mailSender() *mail.Sender {
	if c.Roles.Edge || c.Roles.Processor || c.Roles.Storage {
		return c.Application.Mail
	}
	return nil
}

// openMail checks the settings of the application's mail.
func (c Config) openMail() error {
	sender := c.mailSender()
	if sender == nil {
		return nil
	}
	// Only edges probe. The other roles may send no mail, and be unable to reach the server.
	return sender.Open(mail.Host{Logger: c.Logger, Development: c.DevelopmentDir != "", Probe: c.Roles.Edge})
}

func (c Config) mailProblems() (problems []*rkcyv1.Problem) {
	sender := c.mailSender()
	if sender == nil {
		return nil
	}
	status := sender.Status()
	if status.Failure != nil {
		p := health.MailFailing.New("mail cannot be sent: "+status.Failure.Error(),
			"check the mail server, and the SMTP_ variables of that process")
		p.SinceMs = quantity.FloorUnixMs(status.Since)
		problems = append(problems, p)
	}
	if status.Refusal != nil {
		problems = append(problems, health.MailRefused.New("the last mails were all refused: "+status.Refusal.Error(),
			"if their addresses are valid, check that the mail server relays for this sender"))
	}
	return problems
}
