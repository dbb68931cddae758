package compose

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/security"
	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
)

// signUpAndWatch signs up in Chromium, sees somebody else's change, and is still logged in after a reload.
func signUpAndWatch(t *testing.T, p *project) {
	ctx := browser.New(t, "Failed to load resource") // a visitor has no login to restore
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	await := func(selector, want string) {
		t.Helper()
		testkit.Eventually(t, selector+" shows "+want, func() error {
			text, err := chromedp.Run(ctx, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%q).innerText", selector)))
			if err == nil && !strings.Contains(strings.Join(strings.Fields(text), " "), want) {
				return fmt.Errorf("it shows %q", text)
			}
			return err
		})
	}
	submit := func(form, assignments string) {
		t.Helper()
		await(form+" button:enabled", "")
		_, err := chromedp.Run(ctx, chromedp.Evaluate[string](
			fmt.Sprintf(`form = document.querySelector(%q); %s; form.requestSubmit(); ""`, form, assignments)))
		check(err)
	}

	// The other clients of the test verify the certificate.
	_, err := chromedp.Call(ctx, security.SetIgnoreCertificateErrors, security.SetIgnoreCertificateErrorsParams{Ignore: true})
	check(err)
	check(chromedp.Do(ctx, chromedp.Navigate("http://"+domain+"/#signup"))) // Caddy redirects to HTTPS
	submit("#signup", `form.email.value = "ann@example.com"; form.password.value = "seven blue kettles"`)
	submit("#open", `form.account.value = "ann"`)
	await("#accounts", "ann 100")
	for _, call := range [][2]string{
		{"/v1/accounts", `{"id": "bank", "balance": 5}`},
		{"/v1/transfers", `{"from": "bank", "to": "ann", "amount": 5}`},
	} {
		_, err := p.request(ctx, http.MethodPost, call[0], "", call[1])
		check(err)
	}
	await("#accounts", "ann 105")
	check(chromedp.Do(ctx, chromedp.Navigate("https://"+domain+"/?again")))
	await("#user", "ann@example.com")
}
