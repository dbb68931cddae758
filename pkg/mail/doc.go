// Package mail sends an application's mail, through an SMTP server or a function of your own.
//
// Create one [Sender], and put it into platform.Application.Mail. Each process then checks its settings at startup, and
// "status" reports mail that fails. Package accounts uses the same sender.
//
// Send mail from a change handler, which the platform retries until it succeeds, and never from a transaction function,
// which can run several times and abort.
package mail
