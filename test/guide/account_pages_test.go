package guide

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	cdpbrowser "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/smtptest"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
	"github.com/rocketcycle/rocketcycle/test/internal/oidctest"
)

const (
	firstAddress   = "ann@example.com"
	secondAddress  = "ann.with.an.address.that.is.wider.than.a.phone@mail.example.com"
	firstPassword  = "seven blue kettles"
	secondPassword = "eight red kettles"
	thirdPassword  = "nine green kettles"
)

// bankSite is a new project with accounts, which runs with a mail server and an identity provider.
type bankSite struct {
	*apprentice
	url      string
	smtp     *smtptest.Server
	provider *oidctest.Provider
	// Each device has its own cookies.
	laptop, phone browser.Tab
}

// Ann goes through the whole life of an account in a new project's pages. Each step builds on the one before.
func TestAccountPages(t *testing.T) {
	s := startBankSite(t)
	for _, step := range []func(){
		s.signUpWhileMailFails,
		s.transferOnce,
		s.downloadReport,
		s.changeSettings,
		s.resetPassword,
		s.getPastLockout,
		s.connectProvider,
		s.logOutEverywhere,
		s.signUpWithProvider,
		s.useSecondProject,
		s.deleteAccount,
	} {
		step()
		if t.Failed() {
			return
		}
	}
}

func startBankSite(t *testing.T) *bankSite {
	childproc.Need(t, "npm")
	s := &bankSite{
		apprentice: newApprentice(t),
		smtp:       smtptest.Start(t, smtptest.Config{User: "bank", Password: "secret", Mechanism: "LOGIN"}),
		provider:   oidctest.Start(t),
	}
	s.succeed("rkcy new bank --accounts --module example.com/bank", "cd bank", "echo secret > ../smtp.password",
		"cp "+must(filepath.Abs("testdata/pages/extras.go"))+" .")
	s.patch(Fence{Path: "main.go", Text: []string{"-\treturn app", "+\treturn withExtras(app)"}})
	s.patch(Fence{Path: "web/src/Home.tsx", Text: []string{
		"       </section>",
		`+      <Form id="report" button="Get a report" send={() => edge.download("/report.txt", "report.txt")} />`,
	}})
	// There is no PUBLIC_URL, so the links must follow the port that the program picks.
	s.env = append(s.env,
		"SMTP_ADDR="+s.smtp.Addr, "SMTP_FROM=Bank <noreply@bank.example>",
		"SMTP_USER=bank", "SMTP_PASSWORD_FILE="+filepath.Join(s.home, "smtp.password"),
		"OIDC_ISSUER="+s.provider.Issuer, "OIDC_TITLE=Acme",
		"OIDC_CLIENT_ID="+s.provider.ClientID, "OIDC_CLIENT_SECRET_FILE="+s.provider.SecretFile)
	s.succeed("make run", "build/bank edge create account id=shop balance=50")
	s.url = "http://" + s.game.names["localhost:11370"]
	s.provider.Allow(s.url + "/auth/providers/oidc/callback")
	s.laptop = browser.Tab{T: t, Ctx: browser.New(t, "WebSocket", "Failed to load resource")} // offline, and refusals
	s.phone = newDevice(s.laptop)
	return s
}

func (s *bankSite) signUpWhileMailFails() {
	s.open(s.laptop, "#signup")
	s.laptop.Await("#sign-in-oidc", "Sign in with Acme")
	checkPage(s.laptop, "signup")
	s.smtp.Refuse("451 4.3.0 the disk is full")
	s.laptop.Submit("#signup", "email", firstAddress, "password", firstPassword)
	s.laptop.Await("#signup output", "on its way")
	testkit.Eventually(s.t, "status fails", func() error {
		if out, code := s.shell("build/bank status"); code == 0 || !strings.Contains(out, "the disk is full") {
			return fmt.Errorf("exit code %d: %s", code, out)
		}
		return nil
	})
	s.smtp.Refuse("")
	link := s.mailedLink(firstAddress, "confirm")

	// The link alone activates no password, because a stranger may have chosen that.
	visit(s.phone, link)
	s.phone.Submit("#confirm")
	s.phone.Await("#confirm label", "The password that you chose")
	s.phone.Submit("#confirm", "password", secondPassword)
	s.phone.Await("#confirm output.refused", "wrong")

	visit(s.laptop, link)
	doubleClick(s.laptop, "#confirm button")
	s.laptop.Await("#notice", "Your address is confirmed")
	s.laptop.Await("#user", firstAddress)
	visit(s.laptop, link)
	s.laptop.Submit("#confirm")
	s.laptop.Await("#notice", "Your address is confirmed")
	s.logIn(s.phone, firstAddress, firstPassword)
}

func (s *bankSite) transferOnce() {
	b := s.laptop
	b.Submit("#open", "account", "ann")
	b.Submit("#transfer", "to", "shop", "amount", "1000")
	b.Await("#transfer output.refused", "has 100, not 1000")
	b.Eval(`document.querySelector("#transfer").elements.amount.value = "10.0"`)
	doubleClick(b, "#transfer button")
	b.Await("#transfer output.done", "Done")

	setOffline(b, true)
	b.Submit("#transfer", "amount", "1")
	b.Await("#transfer output.offline", "You are offline")
	setOffline(b, false)
	b.Await("#transfer output.done", "Done")
	b.Await("#accounts", "ann 89 shop 61") // writes keep their order, so a second transfer of 10 would show
	s.succeed("build/bank edge create account id=" + strings.Repeat("W", 30))
	b.Await("#accounts", "WWW")
	checkPage(b, "home")
}

func (s *bankSite) downloadReport() {
	dir := s.t.TempDir()
	must(chromedp.CallBrowser(s.laptop.Ctx, cdpbrowser.SetDownloadBehavior,
		cdpbrowser.SetDownloadBehaviorParams{Behavior: cdpbrowser.SetDownloadBehaviorBehaviorAllow, DownloadPath: dir}))
	s.laptop.Submit("#report")
	testkit.Until(s.t, "the report is saved", func() bool {
		text, _ := os.ReadFile(filepath.Join(dir, "report.txt"))
		return strings.HasPrefix(string(text), "the report of account|")
	})
	page := must(http.Get(s.url)) //nolint:bodyclose // on the next line
	defer page.Body.Close()
	if got := page.Header.Get("Content-Security-Policy"); got != "frame-ancestors 'self'" {
		s.t.Errorf("the page's policy is %q", got)
	}
}

func (s *bankSite) changeSettings() {
	b := s.laptop
	b.Check(chromedp.Do(b.Ctx, chromedp.Click(`a[href="#settings"]`)))
	b.Submit("#change-email", "email", secondAddress, "password", secondPassword)
	b.Await("#change-email output.refused", "wrong")
	b.Submit("#change-email", "password", firstPassword)
	b.Await("#change-email output.done", "Open the link")
	b.Await("#address", firstAddress)

	// In a browser without the account's login, the link asks for that first.
	s.phone.Submit("#logout")
	visit(s.phone, s.mailedLink(secondAddress, "confirm"))
	s.phone.Submit("#confirm")
	s.phone.Submit("#login", "email", firstAddress, "password", firstPassword)
	s.phone.Submit("#confirm")
	s.phone.Await("#user", secondAddress)
	s.awaitMail(firstAddress, "address")

	s.open(b, "#settings")
	b.Await("#address", secondAddress)
	b.Await("#connect-oidc", "not connected")
	checkPage(b, "settings")
	b.Submit("#change-name", "name", "Ann Lee", "password", firstPassword)
	b.Await("#user", "Ann Lee")
	b.Submit("#change-password", "password", firstPassword, "new", secondPassword)
	b.Await("#change-password output.done", "saved")
	s.awaitMail(secondAddress, "password")
	s.phone.Await("#login", "Password")
	s.logIn(s.phone, "ann lee", secondPassword)
}

func (s *bankSite) resetPassword() {
	b := s.laptop
	s.open(b, "#reset=used.up")
	b.Submit("#reset", "password", thirdPassword)
	b.Await("#reset output.refused", "link")
	checkPage(b, "reset")
	b.Check(chromedp.Do(b.Ctx, chromedp.Click(`a[href="#forgot"]`))) // Ann is logged in
	b.Submit("#forgot")
	earlier := s.mailedLink(secondAddress, "reset")
	b.Submit("#forgot")
	s.mailedLink(secondAddress, "reset")
	visit(b, earlier)
	b.Submit("#reset", "password", thirdPassword)
	b.Await("#notice", "Your password is changed")
	b.Await("#accounts", "ann 89")
	s.phone.Await("#login", "Password")
}

func (s *bankSite) getPastLockout() {
	for status := 0; status != http.StatusTooManyRequests; {
		guess := fmt.Sprintf(`{"email": %q, "password": "a wrong guess"}`, secondAddress)
		//nolint:bodyclose // it is closed below
		response := must(http.Post(s.url+"/auth/login", "application/json", strings.NewReader(guess)))
		status = response.StatusCode
		_ = response.Body.Close()
		if status != http.StatusForbidden && status != http.StatusTooManyRequests {
			s.t.Fatalf("a wrong password has the status %d", status)
		}
	}
	tablet := newDevice(s.laptop)
	s.open(tablet, "")
	tablet.Submit("#login", "email", secondAddress, "password", thirdPassword)
	tablet.Await("#login output.refused", "too many attempts")
	checkPage(tablet, "login")
	tablet.Check(chromedp.Do(tablet.Ctx, chromedp.Click(`a[href="#forgot"]`)))
	tablet.Submit("#forgot", "email", secondAddress)
	visit(tablet, s.mailedLink(secondAddress, "reset"))
	tablet.Submit("#unlock")
	tablet.Await("#notice", "You can log in")
	s.logIn(tablet, secondAddress, thirdPassword)
	s.logIn(s.phone, secondAddress, thirdPassword) // it has stayed known through the reset

	// Whoever is logged in is told of the limit on mail.
	s.open(tablet, "#forgot")
	testkit.Until(s.t, "the limit is shown", func() bool {
		tablet.Submit("#forgot")
		tablet.Await("#forgot button:enabled", "")
		return strings.Contains(tablet.Eval(`document.querySelector("#forgot output").innerText`), "too many")
	})
}

func (s *bankSite) connectProvider() {
	s.provider.AddUser(oidctest.User{Subject: "1", Username: "ann", Email: secondAddress, EmailVerified: true})
	// Any provider can claim an address, so that alone does not open the account.
	s.phone.Submit("#logout")
	s.phone.Submit("#sign-in-oidc")
	logInAtProvider(s.phone, "ann")
	s.phone.Await("#provider", "connect")

	s.open(s.laptop, "#settings")
	s.laptop.Submit("#connect-oidc", "password", thirdPassword)
	logInAtProvider(s.laptop, "ann")
	s.laptop.Await("#connect-oidc", "You can sign in with Acme")

	s.open(s.phone, "")
	s.phone.Submit("#sign-in-oidc")
	logInAtProvider(s.phone, "ann")
	s.phone.Await("#user", "Ann Lee")
	s.phone.Await("#transfer", "")
}

func (s *bankSite) logOutEverywhere() {
	s.laptop.Submit("#logout-everywhere")
	s.laptop.Await("#notice", "logged out everywhere")
	s.phone.Await("#login", "Password")
	s.logIn(s.laptop, secondAddress, thirdPassword)
}

func (s *bankSite) signUpWithProvider() {
	b := s.phone
	s.provider.AddUser(oidctest.User{Subject: "2", Username: "bob", Email: "bob@example.com", EmailVerified: true})
	b.Submit("#sign-in-oidc")
	logInAtProvider(b, "bob")
	b.Await("#notice", "open the link")
	b.Submit("#open", "account", "bob")
	b.Await("#accounts", "bob 100")
	visit(b, s.mailedLink("bob@example.com", "confirm"))
	b.Submit("#confirm")
	b.Await("#user", "bob@example.com")
	s.open(b, "#settings")
	b.Await("#settings", "You have no password")
	b.Submit("#change-name", "name", "Bob") // the sign-in is recent
	b.Await("#user", "Bob")
	b.Submit("#connect-oidc")
	b.Await("#connect-oidc output.refused", "") // it is the only way to log in
}

// useSecondProject signs up under "make dev" at another port of the same host, and without a mail server.
func (s *bankSite) useSecondProject() {
	if testing.Short() {
		return // it builds and starts another project
	}
	other := &apprentice{t: s.t, home: s.home, dir: s.home}
	other.env = slices.DeleteFunc(slices.Clone(s.env), func(v string) bool { return strings.HasPrefix(v, "SMTP_") })
	other.succeed("rkcy new other --accounts", "cd other")
	started := other.develop()
	url := "http://" + other.game.names["localhost:11370"]
	b := s.laptop
	visit(b, other.pageLink()+"#signup")
	b.Submit("#signup", "email", "carol@example.com", "password", firstPassword)
	visit(b, linkPattern(url, "confirm").FindString(other.dev.Await("#confirm=")))
	b.Submit("#confirm")
	b.Await("#user", "carol@example.com")
	b.Eval(`document.querySelector("footer a[href*=portal]").click(); ""`) // the link moves while the page loads its list
	b.Await("body", "Overview")
	if at := b.Eval("location.origin"); !strings.Contains(started, "portal="+at) {
		s.t.Errorf("the link leads to %s, but the program has printed %s", at, started)
	}

	s.open(b, "")
	b.Await("#user", "Ann Lee")
}

func (s *bankSite) deleteAccount() {
	s.open(s.laptop, "#settings")
	s.laptop.Await("#delete-account", "")
	s.laptop.Check(chromedp.Do(s.laptop.Ctx, chromedp.Click("#delete-account [name=sure]")))
	s.laptop.Submit("#delete-account", "password", thirdPassword)
	s.laptop.Await("#notice", "Your account is deleted")
	s.laptop.Await("#login", "Password")
	s.awaitMail("auditor@example.com", "ann is closed")

	s.open(s.phone, "")
	s.phone.Submit("#transfer", "to", "ann", "amount", "5")
	s.phone.Await("#transfer output.refused", "ann")
	s.phone.Await("#accounts", "bob 100 shop 61")
	if out, _ := s.shell("build/bank status"); strings.Contains(out, "mail_failing") {
		s.t.Errorf("status still reports mail: %s", out)
	}
}

// open loads a page of the site afresh.
func (s *bankSite) open(b browser.Tab, fragment string) { visit(b, s.url+"/"+fragment) }

func (s *bankSite) logIn(b browser.Tab, emailOrName, password string) {
	s.t.Helper()
	s.open(b, "")
	b.Submit("#login", "email", emailOrName, "password", password)
	b.Await("#state", "live")
}

// awaitMail returns the text of the next mail to an address that contains want.
func (s *bankSite) awaitMail(to, want string) string {
	s.t.Helper()
	for {
		if m := s.smtp.Next(s.t, to); strings.Contains(m.Text, want) {
			return m.Text
		}
	}
}

func (s *bankSite) mailedLink(to, purpose string) string {
	s.t.Helper()
	text := s.awaitMail(to, "#"+purpose+"=")
	link := linkPattern(s.url, purpose).FindString(text)
	if link == "" {
		s.t.Fatalf("the mail has no link to %s: %s", s.url, text)
	}
	return link
}

func logInAtProvider(b browser.Tab, name string) {
	b.T.Helper()
	b.Await("#username", "")
	b.Eval(fmt.Sprintf(`document.querySelector("#username").value = %q; document.querySelector("#password").value = %q`,
		name, oidctest.Password))
	b.Check(chromedp.Do(b.Ctx, chromedp.Click("button[type=submit]")))
}
