package compose

import (
	"net/http"
	"regexp"
	"testing"

	"github.com/chromedp/cdproto/security"
	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/internal/testkit/smtptest"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
)

// signUpAndWatch signs up in Chromium, sees somebody else's change, and is still logged in after a reload.
func signUpAndWatch(t *testing.T, p *project, mail *smtptest.Server) {
	b := browser.Tab{T: t, Ctx: browser.New(t, "Failed to load resource")} // a visitor has no login to restore
	// The other clients of the test verify the certificate.
	_, err := chromedp.Call(b.Ctx, security.SetIgnoreCertificateErrors, security.SetIgnoreCertificateErrorsParams{Ignore: true})
	b.Check(err)
	b.Check(chromedp.Do(b.Ctx, chromedp.Navigate("http://"+domain+"/#signup"))) // Caddy redirects to HTTPS
	b.Submit("#signup", "email", "ann@example.com", "password", "seven blue kettles")
	b.Await("#signup output", "on its way")
	link := regexp.MustCompile(`https://` + domain + `/#confirm=\S+`).FindString(mail.Next(t, "ann@example.com").Text)
	b.Check(chromedp.Do(b.Ctx, chromedp.Navigate("about:blank"))) // a new fragment alone would not load the page
	b.Check(chromedp.Do(b.Ctx, chromedp.Navigate(link)))
	b.Submit("#confirm")
	b.Submit("#open", "account", "ann")
	b.Await("#accounts", "ann 100")
	for _, call := range [][2]string{
		{"/v1/accounts", `{"id": "bank", "balance": 5}`},
		{"/v1/transfers", `{"from": "bank", "to": "ann", "amount": 5}`},
	} {
		_, err := p.request(b.Ctx, http.MethodPost, call[0], "", call[1])
		b.Check(err)
	}
	b.Await("#accounts", "ann 105")
	b.Check(chromedp.Do(b.Ctx, chromedp.Navigate("https://"+domain+"/?again")))
	b.Await("#user", "ann@example.com")
}
