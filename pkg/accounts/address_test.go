package accounts_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const otherPassword = "another long password"

func testSignUpByAddress(t *testing.T, f fixture) {
	const address = "new@example.com"
	form := fields{"email": address, "name": "wanted", "password": password}
	before := len(f.Committed(pb.UserAccountConcern))
	asked := f.post(t, "/auth/signup", form).want(t, ok, `"confirmation_sent":true`)
	if asked.Access+asked.Refresh != "" || len(f.Committed(pb.UserAccountConcern)) != before || f.find(t, address) != "" {
		t.Fatalf("there is an account before its address is confirmed: %s", asked.text)
	}
	f.logIn(t, address, password).want(t, forbidden, "WRONG_CREDENTIALS")
	expired := f.link(t, address, accounts.MailSignUp)
	f.clock.Advance(24 * time.Hour)
	f.post(t, "/auth/confirm", asked.with(fields{"token": expired})).want(t, forbidden, "INVALID_LINK")
	testkit.Until(t, "the form is deleted", func() bool { return f.Committed(pb.MailboxConcern)[address] == nil })

	f.post(t, "/auth/signup", form).want(t, ok)
	first := f.link(t, address, accounts.MailSignUp)
	f.post(t, "/auth/signup", form).want(t, ok)
	second := f.link(t, address, accounts.MailSignUp)
	f.signUp(t, "wanted") // a form reserves nothing
	// The link is opened on another device.
	f.post(t, "/auth/confirm", fields{"token": first}).want(t, forbidden, "PASSWORD_REQUIRED")
	f.post(t, "/auth/confirm", fields{"token": first, "password": password}).want(t, http.StatusConflict, `"field":"name"`)
	login := f.post(t, "/auth/confirm", fields{"token": first, "password": password, "name": "settled"}).want(t, ok)
	want := accounts.User{ID: login.User.ID, Email: address, Name: "settled", EmailConfirmed: true, HasPassword: true}
	if hooked, _ := f.signedUp.Load(want.ID); login.User != want || hooked != want || f.find(t, " NEW@example.com") != want.ID {
		t.Errorf("the user is %+v, and OnSignUp has got %+v", login.User, hooked)
	}
	f.whoAmI(t, login.Access).want(t, ok)
	if again := f.post(t, "/auth/confirm", login.with(fields{"token": first})).want(t, ok); again.User != want || again.Access != "" {
		t.Errorf("a second click has got %s", again.text)
	}
	for _, used := range []string{first, second} {
		f.post(t, "/auth/confirm", fields{"token": used, "password": password}).want(t, forbidden, "INVALID_LINK")
	}
}

func testSignUpByAStranger(t *testing.T, f fixture) {
	const address = "victim@example.com"
	planted := fields{"email": address, "name": "planted", "password": password}
	var token string
	for range 5 {
		f.post(t, "/auth/signup", planted).want(t, ok)
		token = f.link(t, address, accounts.MailSignUp)
	}
	own := fields{"email": address, "password": otherPassword}
	f.post(t, "/auth/signup", own).want(t, tooMany, "TOO_MANY_ATTEMPTS")
	// No click activates the stranger's password, and whoever has the link cannot guess it for long.
	f.post(t, "/auth/confirm", f.signUp(t, "victim").with(fields{"token": token})).want(t, forbidden, "PASSWORD_REQUIRED")
	for range 10 {
		f.post(t, "/auth/confirm", fields{"token": token, "password": otherPassword}).want(t, forbidden, "WRONG_CREDENTIALS")
	}
	f.post(t, "/auth/confirm", fields{"token": token, "password": password}).want(t, tooMany)
	f.post(t, "/auth/reset", fields{"token": token, "new_password": otherPassword}).want(t, forbidden, "INVALID_LINK")

	// The stranger has used up the mails, but any of the links lets the owner sign up, and only with this address.
	f.post(t, "/auth/signup", fields{"email": "other@example.com", "password": password, "token": token}).want(t, forbidden)
	own["token"] = token
	own["details"] = fields{"invitation": "forged"}
	f.post(t, "/auth/signup", own).want(t, forbidden, "the invitation is forged")
	delete(own, "details")
	f.post(t, "/auth/signup", own).want(t, ok, `"name":""`, `"email_confirmed":true`)
	f.logIn(t, address, password).want(t, forbidden)
	f.logIn(t, address, otherPassword).want(t, ok)
}

func testSignUpRevealsNoAccount(t *testing.T, f fixture) {
	owner := f.signUpByEmail(t, "member@example.com")
	ask := func(address string) reply {
		return f.post(t, "/auth/signup", fields{"email": address, "password": otherPassword, "device_token": owner.Device}).want(t, ok)
	}
	if taken, free := ask("member@example.com"), ask("free@example.com"); taken.text != free.text || len(taken.header) != len(free.header) {
		t.Errorf("a taken address gets %v, and a free one %v", taken, free)
	}
	if notice := f.mail(t, "member@example.com", accounts.MailTaken); notice.Link != "" {
		t.Errorf("the notice has the link %s", notice.Link)
	}
	f.logIn(t, "member@example.com", password).want(t, ok)
}

func testLinks(t *testing.T, f fixture) {
	const address = "Strasse@example.com"
	login := f.signUpByEmail(t, address)
	// Another mailbox has the same normal form, but the link goes to the stored address.
	known := f.post(t, "/auth/send-reset", fields{"email": "straße@example.com"}).want(t, ok)
	unknown := f.post(t, "/auth/send-reset", fields{"email": "nobody@example.com"}).want(t, ok)
	if known.text != unknown.text || len(known.header) != len(unknown.header) || f.find(t, "straße@example.com") != "" {
		t.Errorf("a known address gets %v, and an unknown one %v", known, unknown)
	}
	expired := f.link(t, address, accounts.MailReset)
	f.clock.Advance(time.Hour)
	f.post(t, "/auth/reset", fields{"token": expired, "new_password": otherPassword}).want(t, forbidden, "INVALID_LINK")

	login = f.refresh(t, login.Refresh).want(t, ok)
	first, second := f.resetLink(t, address), f.resetLink(t, address)
	f.post(t, "/auth/confirm", login.with(fields{"token": first})).want(t, forbidden, "INVALID_LINK")
	for _, weak := range []string{"password", "strasse@EXAMPLE.com"} {
		f.post(t, "/auth/reset", fields{"token": first, "new_password": weak}).want(t, invalid, `"field":"new_password"`)
	}
	reset := f.post(t, "/auth/reset", fields{"token": first, "new_password": otherPassword}).want(t, ok, login.User.ID)
	f.mail(t, address, accounts.MailPasswordChanged)
	for _, void := range []string{first, second} {
		f.post(t, "/auth/reset", fields{"token": void, "new_password": password}).want(t, forbidden, "INVALID_LINK")
	}
	f.wantEnded(t, login)

	void := f.resetLink(t, address)
	f.post(t, "/auth/change-password", reset.with(fields{"password": otherPassword, "new_password": address})).want(t, invalid, "differ")
	f.post(t, "/auth/change-password", reset.with(fields{"password": otherPassword, "new_password": password})).want(t, ok)
	f.mail(t, address, accounts.MailPasswordChanged)
	f.post(t, "/auth/reset", fields{"token": void, "new_password": otherPassword}).want(t, forbidden, "INVALID_LINK")
}

func testUnconfirmedAddress(t *testing.T, f fixture) {
	const address = "unconfirmed@example.com"
	login := f.signUpUnconfirmed(t, address)
	f.logIn(t, address, password).want(t, ok, `"email_confirmed":false`)
	if id := f.find(t, address); id != "" {
		t.Errorf("an unconfirmed address has found %s", id)
	}
	f.post(t, "/auth/send-confirmation", login.with(nil)).want(t, ok)
	click := fields{"token": f.link(t, address, accounts.MailConfirm)}
	for range 4 {
		f.post(t, "/auth/send-confirmation", login.with(nil)).want(t, ok)
	}
	f.post(t, "/auth/send-confirmation", login.with(nil)).want(t, tooMany, "TOO_MANY_ATTEMPTS")
	// The link is opened without a login, with that of another account, and with a forged one.
	f.post(t, "/auth/confirm", click).want(t, unauthorized, "log in")
	f.post(t, "/auth/confirm", f.signUp(t, "clicker").with(click)).want(t, forbidden, "INVALID_LINK")
	forged := reply{Refresh: login.key() + strings.Repeat("."+strings.Repeat("A", 26), 2)}
	f.post(t, "/auth/confirm", forged.with(click)).want(t, unauthorized)
	for range 2 {
		f.post(t, "/auth/confirm", login.with(click)).want(t, ok, `"email_confirmed":true`)
	}
	f.post(t, "/auth/send-confirmation", login.with(nil)).want(t, invalid, "no address that needs")

	// Nor does an edit in the portal yield an address that is confirmed, or that a sign-up would refuse.
	edited := &pb.UserAccount{Id: login.key(), Email: "typo@example.com", Name: "a@example.com"}
	for _, paths := range [][]string{{"email"}, {"name"}} {
		if _, err := txn.Do(t.Context(), f, pb.UserAccountUpdate(edited, paths...)); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("an edit of %s: %v", paths, err)
		}
	}

	// The owner of a mailbox can sign up although a stranger has typed its address.
	const squatted = "squatted@example.com"
	squatter := f.signUpUnconfirmed(t, squatted)
	f.post(t, "/auth/signup", fields{"email": squatted, "password": otherPassword}).want(t, ok)
	click = fields{"token": f.link(t, squatted, accounts.MailSignUp), "password": otherPassword}
	f.post(t, "/auth/confirm", squatter.with(click)).want(t, http.StatusConflict, "log in")
	if owner := f.post(t, "/auth/confirm", click).want(t, ok, "NEW_ACCOUNT"); owner.User.ID == squatter.User.ID {
		t.Error("the owner has got the stranger's account")
	}
}

func testResetOfAnUnconfirmedAddress(t *testing.T, f fixture) {
	const own, address = "forgetful@example.com", "mistyped@example.com"
	forgetful := f.signUpUnconfirmed(t, own)
	f.post(t, "/auth/reset", fields{"token": f.resetLink(t, own), "new_password": otherPassword, "device_token": forgetful.Device}).
		want(t, ok, forgetful.User.ID, `"email_confirmed":true`)

	old := f.signUpUnconfirmed(t, address)
	token := f.resetLink(t, address)
	f.post(t, "/auth/unlock", fields{"token": token}).want(t, invalid, "has not confirmed") // or the device would count as known
	fresh := f.post(t, "/auth/reset", fields{"token": token, "new_password": otherPassword}).want(t, ok, `"notice":"NEW_ACCOUNT"`)
	if _, hooked := f.signedUp.Load(fresh.User.ID); fresh.User.ID == old.User.ID || !hooked || f.find(t, address) != fresh.User.ID {
		t.Fatalf("the mailbox's owner is %+v; OnSignUp has run: %t", fresh.User, hooked)
	}
	f.mail(t, address, accounts.MailNewAccount)
	f.post(t, "/auth/reset", fields{"token": token, "new_password": password}).want(t, forbidden, "INVALID_LINK")
	f.refresh(t, old.Refresh).want(t, ok, `"email":""`)

	restore := "/auth/accounts/" + old.key() + ":restore"
	f.post(t, restore, nil, "Authorization", "Bearer "+fresh.Access).want(t, forbidden)
	f.post(t, restore, nil, "Authorization", f.admin()).want(t, ok, address)
	f.post(t, restore, nil, "Authorization", f.admin()).want(t, invalid, "former_email")
	f.wantEnded(t, old)
	f.wantEnded(t, fresh)
	f.logIn(t, address, password).want(t, forbidden)
	f.post(t, "/auth/reset", fields{"token": f.resetLink(t, address), "new_password": otherPassword}).want(t, ok, old.User.ID)
}

func testMailFlood(t *testing.T, f fixture) {
	const address = "flooded@example.com"
	login := f.signUpByEmail(t, address)
	first := f.resetLink(t, address)
	for range 4 {
		f.resetLink(t, address)
	}
	f.post(t, "/auth/send-reset", login.with(fields{"email": address})).want(t, tooMany, "TOO_MANY_ATTEMPTS")
	stranger := f.signUpByEmail(t, "flooder@example.com")
	for range 20 {
		f.post(t, "/auth/send-reset", stranger.with(fields{"email": address})).want(t, ok)
	}
	f.resetLink(t, "flooder@example.com") // the backlog is in order, so this follows nearly all of those requests
	if n := len(f.mailbox(address, accounts.MailReset)); n > 0 {
		t.Errorf("%d further mails have been sent", n)
	}
	f.post(t, "/auth/reset", fields{"token": first, "new_password": otherPassword}).want(t, ok)
	f.resetLink(t, address) // the reset has voided the other links, so it lifts the limit
}

func testChangeEmail(t *testing.T, f fixture) {
	const before, after, taken = "before@example.com", "after@example.com", "taken@example.com"
	login, other := f.signUpByEmail(t, before), f.signUpByEmail(t, taken)
	change := func(email, password string) reply {
		return f.post(t, "/auth/change-email", login.with(fields{"new_email": email, "password": password}))
	}
	change(after, "").want(t, forbidden, "PASSWORD_REQUIRED")
	change(after, "a wrong guess").want(t, forbidden, "WRONG_CREDENTIALS")
	change("after", password).want(t, invalid, `"field":"new_email"`)
	if refused, free := change(taken, password).want(t, ok), change(after, password).want(t, ok); refused.text != free.text {
		t.Errorf("a taken address gets %s, and a free one %s", refused.text, free.text)
	}
	f.mail(t, taken, accounts.MailTaken)
	click, reset := fields{"token": f.link(t, after, accounts.MailConfirm)}, f.resetLink(t, before)
	f.logIn(t, after, password).want(t, forbidden)
	f.post(t, "/auth/confirm", click).want(t, unauthorized)
	f.post(t, "/auth/confirm", other.with(click)).want(t, forbidden)
	f.post(t, "/auth/confirm", login.with(click)).want(t, ok, after, `"email_confirmed":true`)
	f.mail(t, before, accounts.MailEmailChanged)
	f.logIn(t, after, password).want(t, ok, login.User.ID)
	f.logIn(t, before, password).want(t, forbidden)
	f.post(t, "/auth/reset", fields{"token": reset, "new_password": otherPassword}).want(t, forbidden, "INVALID_LINK")

	change(before, password).want(t, ok)
	click = fields{"token": f.link(t, before, accounts.MailConfirm)}
	f.signUpByEmail(t, before)
	f.post(t, "/auth/confirm", login.with(click)).want(t, http.StatusConflict, "in the meantime")
}

func testChangeName(t *testing.T, f fixture) {
	login := f.signUp(t, "maiden")
	f.signUp(t, "occupied")
	change := func(name, password string) reply {
		return f.post(t, "/auth/change-name", login.with(fields{"new_name": name, "password": password}))
	}
	change("married", "a wrong guess").want(t, forbidden)
	change("Occupied", password).want(t, http.StatusConflict, `"field":"new_name"`)
	for _, bad := range []string{"", "a@example.com", password} {
		change(bad, password).want(t, invalid, `"field":"new_name"`)
	}
	change("Maiden", password).want(t, ok, `"name":"Maiden"`)
	change("married", password).want(t, ok, `"name":"married"`)
	f.logIn(t, "married", password).want(t, ok, login.User.ID)
	f.signUp(t, "maiden")
}

func testUnlock(t *testing.T, f fixture) {
	const address = "locked@example.com"
	laptop := f.signUpByEmail(t, address)
	logIn := func(device reply, password string) reply {
		return f.post(t, "/auth/login", fields{"email": address, "password": password, "device_token": device.Device})
	}
	lock := func() {
		for range 10 {
			f.logIn(t, address, "a wrong guess").want(t, forbidden)
		}
		f.logIn(t, address, "a wrong guess").want(t, tooMany)
	}
	lock()
	token := f.resetLink(t, address)
	phone := f.post(t, "/auth/unlock", fields{"token": token}).want(t, ok)
	if phone.Access != "" {
		t.Error("the link has logged in without the password")
	}
	f.post(t, "/auth/unlock", fields{"token": token}).want(t, forbidden, "INVALID_LINK")
	logIn(phone, password).want(t, ok)
	f.refresh(t, laptop.Refresh).want(t, ok)

	f.post(t, "/auth/reset", fields{"token": f.resetLink(t, address), "new_password": otherPassword}).want(t, ok)
	lock()
	logIn(laptop, otherPassword).want(t, ok)
	logIn(phone, otherPassword).want(t, ok)
}

func testResetAfterATheft(t *testing.T, f fixture) {
	const address, thief = "robbed@example.com", "thief@example.com"
	// withProvider does what an edge does once a provider has vouched for an address.
	withProvider := func(email string) (id string) {
		out, err := txn.Do(t.Context(), f, txn.Invoke[*pb.Outcome](txn.Function{Name: "rkcy.accounts.v1.UseIdentity"}, &pb.IdentityInput{
			Identity: &pb.Identity{Provider: "work", Issuer: "https://id.example", Subject: email}, Email: email, Authoritative: true,
			Login: &pb.NewLogin{Id: email, Refresh: []byte(email), Device: []byte(email)},
		}))
		if err != nil {
			t.Fatal(err)
		}
		return out.GetUser().GetId()
	}
	owner := f.signUpByEmail(t, address)
	withProvider(address)
	stolen := f.logIn(t, address, password).want(t, ok)
	f.post(t, "/auth/change-email", stolen.with(fields{"new_email": thief, "password": password})).want(t, ok)
	f.post(t, "/auth/confirm", stolen.with(fields{"token": f.link(t, thief, accounts.MailConfirm)})).want(t, ok)
	if id := withProvider(thief); id != owner.User.ID {
		t.Fatalf("the thief's provider leads to %s", id)
	}

	undo := pb.UserAccountUpdate(&pb.UserAccount{Id: owner.key(), Email: address}, "email", "email_confirmed")
	if _, err := txn.Do(t.Context(), f, undo); err != nil {
		t.Fatal(err)
	}
	f.post(t, "/auth/reset", owner.with(fields{"token": f.resetLink(t, address), "new_password": otherPassword})).want(t, ok, owner.User.ID)
	if withProvider(thief) == owner.User.ID {
		t.Error("after a reset, the thief's provider still leads to the account")
	}
	if id := withProvider(address); id != owner.User.ID {
		t.Errorf("after a reset, the owner's provider leads to %s", id)
	}
}

func TestFailedMailIsSentAgain(t *testing.T) {
	var attempts atomic.Int32
	sent := make(chan accounts.Mail, 1)
	f := start(t, accounts.Config{Send: func(_ context.Context, m accounts.Mail) error {
		if attempts.Add(1) == 1 {
			return errors.New("the server is down")
		}
		sent <- m
		return nil
	}})
	asked := f.post(t, "/auth/signup", fields{"email": "ann@example.com", "password": password}).want(t, ok)
	testkit.Until(t, "the mail is sent", func() bool { return len(sent) > 0 })
	_, token, _ := strings.Cut((<-sent).Link, "=")
	f.post(t, "/auth/confirm", asked.with(fields{"token": token})).want(t, ok, "access_token")
}
