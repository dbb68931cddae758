package accounts_test

import (
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/accounts/accountstest"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	ok           = http.StatusOK
	invalid      = http.StatusBadRequest
	unauthorized = http.StatusUnauthorized
	forbidden    = http.StatusForbidden
	tooMany      = http.StatusTooManyRequests
)

// The cases share a platform, and each has its own users.
func TestAccounts(t *testing.T) {
	f := start(t, accounts.Config{SignUpsPerHour: 1000})
	for _, c := range []struct {
		name string
		run  func(*testing.T, fixture)
	}{
		{"DatabaseOutage", testDatabaseOutage}, // first, while there is no list of revocations yet
		{"NoDefaultAccount", testNoDefaultAccount},
		{"SecretsCannotBeEdited", testSecretsCannotBeEdited}, // before the clock advances, which the admin API does not follow
		{"Identifiers", testIdentifiers},
		{"Passwords", testPasswords},
		{"SignUpHook", testSignUpHook},
		{"AccessToken", testAccessToken},
		{"Rotation", testRotation},
		{"Cookies", testCookies},
		{"LoginReplacesLogin", testLoginReplacesLogin},
		{"Revocation", testRevocation},
		{"ChangePassword", testChangePassword},
		{"DisableAndDelete", testDisableAndDelete},
		{"SignUpByAddress", testSignUpByAddress},
		{"SignUpByAStranger", testSignUpByAStranger},
		{"SignUpRevealsNoAccount", testSignUpRevealsNoAccount},
		{"Links", testLinks},
		{"UnconfirmedAddress", testUnconfirmedAddress},
		{"ResetOfAnUnconfirmedAddress", testResetOfAnUnconfirmedAddress},
		{"MailFlood", testMailFlood},
		{"ChangeEmail", testChangeEmail},
		{"ChangeName", testChangeName},
		{"Unlock", testUnlock},
		{"ResetAfterATheft", testResetAfterATheft},
		{"Import", testImport},
		{"MaxLoginAge", testMaxLoginAge},
		{"Guesses", testGuesses},
		{"CorrectLoginsNeverCount", testCorrectLoginsNeverCount},
	} {
		t.Run(c.name, func(t *testing.T) { c.run(t, f) })
	}
	f.Verify()
}

func testDatabaseOutage(t *testing.T, f fixture) {
	login := f.signUp(t, "outage")
	f.whoAmI(t, login.Access).want(t, ok)
	f.StopStorage()
	defer f.StartStorage()
	f.whoAmI(t, login.Access).want(t, ok)
	f.refresh(t, login.Refresh).want(t, ok)
	f.logIn(t, "outage", password).want(t, ok)
	f.post(t, "/auth/logout", login.with(nil)).want(t, ok)
	f.wantEnded(t, login)
}

func testNoDefaultAccount(t *testing.T, f fixture) {
	if stored := f.Committed(pb.UserAccountConcern); len(stored) > 1 {
		t.Errorf("at most one user has signed up, but there are %d accounts", len(stored))
	}
	for _, name := range []string{"admin", "root"} {
		f.logIn(t, name, name).want(t, forbidden, "WRONG_CREDENTIALS")
	}
}

func testSecretsCannotBeEdited(t *testing.T, f fixture) {
	key := strings.TrimPrefix(f.signUp(t, "edited").User.ID, "account|")
	stored, _ := f.Run(t.Context(), pb.UserAccountRead(key).Step)
	for _, values := range []fields{{"logins": nil}, {"password_hash": "planted"}} {
		edit := fields{
			"concern": pb.UserAccountConcern, "key": key, "version": stored.Version, "values": values,
			"overwrite_sensitive": true, "reason": "a test",
		}
		f.post(t, "/v1/platform/instances:update", edit, "Authorization", f.admin()).want(t, invalid, "cannot be edited")
	}
}

func testIdentifiers(t *testing.T, f fixture) {
	ann := accountstest.SignUp(t, f.Platform, accountstest.Form{Email: "Ann@Example.com", Name: "Zoë"})
	if got := f.whoAmI(t, ann.Token).want(t, ok).User.ID; got != ann.User.ID || !strings.HasPrefix(got, "account|") {
		t.Errorf("the caller is %q, and the user %q", got, ann.User.ID)
	}
	for _, field := range []string{"email", "name"} {
		for _, typed := range []string{" ann@example.COM ", "ZOE\u0308"} {
			if got := f.post(t, "/auth/login", fields{field: typed, "password": accountstest.Password}).want(t, ok); got.User != ann.User {
				t.Errorf("%q has logged in as %v", typed, got.User)
			}
		}
	}
	f.post(t, "/auth/signup", fields{"name": "zoë", "password": password}).want(t, http.StatusConflict, `"field":"name"`)
	for _, bad := range []fields{
		{}, {"email": "ann"}, {"email": "Ann <a@example.com>"}, {"email": "a@example.com\r\nBcc: b@example.com"},
		{"name": "ann＠example.com"}, {"name": "an\u200bn"}, {"name": "a\x00"}, {"name": strings.Repeat("\ufdfa", 60)},
		{"name": "bob", "hint": "my dog"}, {"name": "zoë\u3164"}, {"name": "\u2800"}, {"name": "\u200d\u3000"},
		// Each of these has the normal form of another mailbox, or is delivered to one.
		{"email": "ｂob@example.com"}, {"email": "\u212aim@example.com"}, {"email": "bob@straße.example"},
		{"email": "eve%evil.example@example.com"}, {"email": "=?utf-8?q?eve=40evil.example=3e?=@example.com"}, {"email": "a@[10.0.0.1]"},
	} {
		bad["password"] = password
		f.post(t, "/auth/signup", bad).want(t, invalid)
	}
	joerg := accountstest.SignUp(t, f.Platform, accountstest.Form{Email: "Jörg.O'Neil+a@müller.example"})
	for _, spelling := range []string{"jörg.o'neil+a@MÜLLER.example", "jörg.o'neil+a@xn--mller-kva.example"} {
		if got := f.logIn(t, spelling, accountstest.Password).want(t, ok); got.User != joerg.User || f.find(t, spelling) != joerg.User.ID {
			t.Errorf("%s is %v", spelling, got.User)
		}
	}
	for written, plain := range map[string]string{"山田\u3000太郎": "山田 太郎", "علی\u200cرضا": "علیرضا", "Jean\u00a0Luc": "jean luc"} {
		if got := f.signUp(t, written).User.Name; got != written {
			t.Errorf("%q is stored as %q", written, got)
		}
		f.post(t, "/auth/signup", fields{"name": plain, "password": password}).want(t, http.StatusConflict)
	}
	unknown, wrong := f.logIn(t, "nobody", password), f.logIn(t, "zoë", password)
	if unknown.text != wrong.text || len(unknown.header) != len(wrong.header) {
		t.Errorf("an unknown name gets %v, and a wrong password %v", unknown, wrong)
	}
}

func testPasswords(t *testing.T, f fixture) {
	for _, weak := range []string{
		"", "k7#pq2z", "password", "PassWord1", "ｐａｓｓｗｏｒｄ", "zzzzzzzzzzz", "Wolfgang-A", strings.Repeat("ab", 129),
	} {
		f.post(t, "/auth/signup", fields{"name": "wolfgang-a", "password": weak}).want(t, invalid, `"field":"password"`)
	}
	for i, good := range []string{"onlylowercaseletters", "73920184", strings.Repeat("合言葉です", 5), strings.Repeat("long ", 51)} {
		name := fmt.Sprint("passwords", i)
		f.post(t, "/auth/signup", fields{"name": name, "password": good}).want(t, ok)
		f.logIn(t, name, good).want(t, ok)
	}
	f.logIn(t, "passwords0", "OnlyLowercaseLetters").want(t, forbidden)
	f.logIn(t, "passwords3", strings.Repeat("long ", 50)+"long").want(t, forbidden) // it is neither trimmed nor truncated
	f.post(t, "/auth/signup", fields{"name": "composed", "password": "caf\u00e9 au lait"}).want(t, ok)
	f.logIn(t, "composed", "cafe\u0301 au lait").want(t, ok)
}

func testSignUpHook(t *testing.T, f fixture) {
	form := fields{"name": "invited", "password": password, "details": fields{"invitation": "forged"}}
	f.post(t, "/auth/signup", form).want(t, forbidden, "the invitation is forged")
	for _, leak := range []fields{{"repeated": password}, {"repeated": password + " "}, {"confirmPassword": "correct hrose battery"}} {
		form["details"] = leak
		f.post(t, "/auth/signup", form).want(t, invalid, "the details are recorded")
	}
	f.signUp(t, "invited") // the refusals have left no account
}

func testAccessToken(t *testing.T, f fixture) {
	login, other := f.signUp(t, "access"), f.signUp(t, "access2")
	own, foreign := strings.Split(login.Access, "."), strings.Split(other.Access, ".")
	for _, forged := range []string{
		own[0] + "." + foreign[1] + "." + own[2], own[0] + "." + own[1] + ".", login.Refresh,
		"eyJhbGciOiJub25lIn0." + own[1] + ".", // the algorithm "none"
	} {
		f.whoAmI(t, forged).want(t, unauthorized)
	}
	f.refresh(t, login.Access).want(t, unauthorized)
	f.post(t, "/auth/accounts/"+strings.TrimPrefix(other.User.ID, "account|")+":disable", nil, "Authorization", "Bearer "+login.Access).
		want(t, forbidden)
	f.whoAmI(t, login.Access).want(t, ok)
	f.clock.Advance(10 * time.Minute)
	f.whoAmI(t, login.Access).want(t, unauthorized, "expired")
	// Neither the expired token nor a used idempotency key gets in the way.
	header := []string{"Authorization", "Bearer " + login.Access, "Idempotency-Key", "7b1e9c0a-54d2-4c3e-9a57-0f6d2b8e4a11"}
	f.post(t, "/auth/login", fields{"name": "access", "password": password}, header...).want(t, ok)
	f.post(t, "/auth/login", fields{"name": "access", "password": "a guess"}, header...).want(t, forbidden)
	f.whoAmI(t, f.post(t, "/auth/refresh", login.with(nil), header...).want(t, ok).Access).want(t, ok)
	f.clock.Advance(31 * 24 * time.Hour)
	f.refresh(t, other.Refresh).want(t, unauthorized)
}

func testRotation(t *testing.T, f fixture) {
	first := f.signUp(t, "rotation")
	if young := f.refresh(t, first.Refresh).want(t, ok); young.Refresh != "" {
		t.Error("a token was replaced while another tab could still be using its parent")
	}
	f.clock.Advance(time.Minute)
	f.refresh(t, first.Refresh).want(t, ok) // the response is lost
	f.clock.Advance(24 * time.Hour)
	tab1, tab2 := f.refresh(t, first.Refresh).want(t, ok), f.refresh(t, first.Refresh).want(t, ok)
	f.refresh(t, tab2.Refresh).want(t, ok) // a third tab uses one response before the other arrives
	f.clock.Advance(time.Minute)
	current := f.refresh(t, tab1.Refresh).want(t, ok)

	// Someone who knows only the account cannot end its login.
	parts := strings.Split(current.Refresh, ".")
	f.refresh(t, parts[0]+"."+parts[2]+"."+parts[2]).want(t, unauthorized)
	f.whoAmI(t, current.Access).want(t, ok)

	bystander := f.logIn(t, "rotation", password).want(t, ok)
	f.refresh(t, first.Refresh).want(t, unauthorized)
	f.wantEnded(t, current)
	f.refresh(t, bystander.Refresh).want(t, ok)
}

func testCookies(t *testing.T, f fixture) {
	jar, _ := cookiejar.New(nil)
	f.web = &http.Client{Transport: f.web.Transport, Jar: jar}
	cookies := fields{"cookies": true}
	f.post(t, "/auth/refresh", cookies).want(t, unauthorized)
	login := f.post(t, "/auth/signup", fields{"cookies": true, "name": "cookies", "password": password}).want(t, ok)
	set := strings.Join(login.header.Values("Set-Cookie"), "\n")
	if login.Refresh+login.Device != "" || strings.Count(set, "HttpOnly; SameSite=Strict") != 2 {
		t.Errorf("the response is %s, with the cookies %s", login.text, set)
	}
	f.clock.Advance(time.Minute)
	if got := f.post(t, "/auth/refresh", cookies, "Sec-Fetch-Site", "same-origin").want(t, ok); got.Refresh != "" {
		t.Error("a script can read the refresh token")
	}
	f.post(t, "/auth/refresh", fields{}).want(t, unauthorized) // nor can it have the token moved to the body
	for _, path := range []string{"/auth/refresh", "/auth/logout", "/auth/login"} {
		f.post(t, path, cookies, "Sec-Fetch-Site", "same-site").want(t, forbidden, "FOREIGN_ORIGIN")
		f.post(t, path, cookies, "Origin", "https://evil.example").want(t, forbidden, "FOREIGN_ORIGIN")
		f.post(t, path, cookies, "Content-Type", "text/plain").want(t, invalid)
	}
	if out := f.post(t, "/auth/logout", cookies).want(t, ok); !strings.Contains(out.header.Get("Set-Cookie"), "Max-Age=0") {
		t.Errorf("a logout has set %q", out.header.Get("Set-Cookie"))
	}
	f.whoAmI(t, login.Access).want(t, unauthorized)
	f.post(t, "/auth/logout", cookies).want(t, ok)
}

func testLoginReplacesLogin(t *testing.T, f fixture) {
	first := f.signUp(t, "again")
	second := f.post(t, "/auth/login", first.with(fields{"name": "again", "password": password})).want(t, ok)
	f.wantEnded(t, first)
	f.whoAmI(t, second.Access).want(t, ok)
	for _, stale := range []string{first.Refresh, "nonsense"} {
		f.post(t, "/auth/login", fields{"name": "again", "password": password, "refresh_token": stale}).want(t, ok)
	}
}

func testRevocation(t *testing.T, f fixture) {
	second := f.StartEdge()
	phone, laptop, tablet := f.signUp(t, "revoked"), f.logIn(t, "revoked", password), f.logIn(t, "revoked", password)
	awaitEnd := subscribe(t, second.Clients, phone.Access)
	f.post(t, "/auth/logout", phone.with(nil)).want(t, ok)
	began := time.Now()
	awaitEnd()
	t.Logf("the subscriptions at another edge have ended after %v", time.Since(began))
	f.at(second).wantEnded(t, phone)
	f.at(second).whoAmI(t, laptop.Access).want(t, ok)
	f.post(t, "/auth/logout", phone.with(fields{"everywhere": true})).want(t, unauthorized)
	f.post(t, "/auth/logout", laptop.with(fields{"everywhere": true})).want(t, ok)
	f.at(second).wantEnded(t, tablet)
	second.Stop()

	bystander := f.signUp(t, "bystander")
	restarted := f.StartEdge()
	defer restarted.Stop()
	for _, login := range []reply{phone, laptop, tablet} {
		f.at(restarted).whoAmI(t, login.Access).want(t, unauthorized)
	}
	f.at(restarted).whoAmI(t, bystander.Access).want(t, ok)
}

func testChangePassword(t *testing.T, f fixture) {
	const next = "another long password"
	owner, thief := f.signUp(t, "change"), f.logIn(t, "change", password)
	f.post(t, "/auth/change-password", fields{"password": password, "new_password": next}).want(t, unauthorized)
	f.post(t, "/auth/change-password", owner.with(fields{"new_password": next})).want(t, forbidden, "PASSWORD_REQUIRED")
	f.post(t, "/auth/change-password", owner.with(fields{"password": "a guess", "new_password": next})).want(t, forbidden)
	f.post(t, "/auth/change-password", owner.with(fields{"password": password, "new_password": "iloveyou"})).want(t, invalid, "common")
	changed := f.post(t, "/auth/change-password", owner.with(fields{"password": password, "new_password": next})).want(t, ok)
	f.wantEnded(t, owner)
	f.wantEnded(t, thief)
	f.whoAmI(t, changed.Access).want(t, ok)
	f.logIn(t, "change", password).want(t, forbidden)
	f.logIn(t, "change", next).want(t, ok)
	// A copy of the old device token cannot lock the owner's device out.
	for range 10 {
		f.from(t, 100).post(t, "/auth/login", fields{"name": "change", "password": password, "device_token": owner.Device})
	}
	f.post(t, "/auth/login", changed.with(fields{"name": "change", "password": next})).want(t, ok)
}

func testDisableAndDelete(t *testing.T, f fixture) {
	login := f.signUp(t, "banned")
	key := strings.TrimPrefix(login.User.ID, "account|")
	// An edit in the portal would leave the access token valid.
	for _, edit := range []txn.TypedStep[*pb.UserAccount]{
		pb.UserAccountUpdate(&pb.UserAccount{Id: key, Disabled: true}, "disabled"), pb.UserAccountDelete(key),
	} {
		if _, err := txn.Do(t.Context(), f, edit); txn.CodeOf(err) != errcode.FailedPrecondition {
			t.Errorf("%v: %v", edit, err)
		}
	}
	if _, err := txn.Do(t.Context(), f, txn.Invoke[*wrapperspb.StringValue](banFunction(), wrapperspb.String(login.User.ID))); err != nil {
		t.Fatal(err)
	}
	f.wantEnded(t, login)
	f.logIn(t, "banned", "a wrong guess").want(t, forbidden, "WRONG_CREDENTIALS")
	f.logIn(t, "banned", password).want(t, forbidden, "ACCOUNT_DISABLED")
	f.post(t, "/rkcy.accounts.v1.AccountService/Enable", fields{"id": key}, "Authorization", f.admin()).want(t, ok)
	login = f.logIn(t, "banned", password).want(t, ok)
	f.post(t, "/rkcy.accounts.v1.AccountService/Delete", fields{"id": login.User.ID}, "Authorization", f.admin()).want(t, ok)
	f.wantEnded(t, login)

	login = f.signUp(t, "banned") // the name is free again
	// A request that lacks a login once meant that the account was to be deleted.
	incomplete := &pb.PasswordInput{Guess: &pb.Guess{Account: login.key(), Correct: true}}
	usePassword := txn.Invoke[*pb.Outcome](txn.Function{Name: "rkcy.accounts.v1.UsePassword"}, incomplete)
	if _, err := txn.Do(t.Context(), f, usePassword); txn.CodeOf(err) != errcode.Unimplemented {
		t.Errorf("a password without a login: %v", err)
	}
	f.post(t, "/auth/delete-account", login.with(fields{"password": "a wrong guess"})).want(t, forbidden)
	f.post(t, "/auth/delete-account", login.with(fields{"password": password})).want(t, ok)
	f.wantEnded(t, login)
	f.logIn(t, "banned", password).want(t, forbidden)

	debtor := f.signUp(t, "debtor")
	f.post(t, "/auth/delete-account", debtor.with(fields{"password": password})).want(t, invalid, "pay first")
	f.whoAmI(t, debtor.Access).want(t, ok)
	explained := f.post(t, "/rkcy.accounts.v1.AccountService/Delete", fields{"id": debtor.User.ID},
		"Authorization", f.admin(), "Rkcy-Explain", "true", "Rkcy-Reveal", "a test").want(t, http.StatusConflict, "password_hash")
	if strings.Contains(explained.text, "argon2") {
		t.Errorf("an explanation has a hash: %s", explained.text)
	}
}

func testGuesses(t *testing.T, f fixture) {
	owner, stranger := f.signUp(t, "guessed"), f.signUp(t, "stranger")
	var verdicts atomic.Int32
	var guessers sync.WaitGroup
	for n := range 16 {
		from := f.from(t, 1+n)
		guessers.Go(func() {
			switch got := from.logIn(t, "guessed", fmt.Sprint("guess number ", n)); got.code {
			case forbidden:
				verdicts.Add(1)
			case tooMany:
			default:
				t.Errorf("got %d %s", got.code, got.text)
			}
		})
	}
	guessers.Wait()
	if verdicts.Load() != 10 {
		t.Errorf("%d guesses have learned their verdict, want 10", verdicts.Load())
	}
	if got := f.logIn(t, "guessed", password).want(t, tooMany, "TOO_MANY_ATTEMPTS"); got.header.Get("Retry-After") != "361" {
		t.Errorf("Retry-After is %q", got.header.Get("Retry-After"))
	}
	f.post(t, "/auth/login", fields{"name": "guessed", "password": password, "device_token": stranger.Device}).want(t, tooMany)
	known := fields{"name": "guessed", "password": password, "device_token": owner.Device}
	f.post(t, "/auth/login", known).want(t, ok)
	known["password"] = "a wrong guess" // a stolen device token does not allow unlimited guesses either
	for range 10 {
		f.post(t, "/auth/login", known).want(t, forbidden)
	}
	f.post(t, "/auth/login", known).want(t, tooMany)
	f.clock.Advance(6 * time.Minute)
	f.logIn(t, "guessed", password).want(t, ok)
}

// This also fills more than one page of revocations, which an edge that starts later must find.
func testCorrectLoginsNeverCount(t *testing.T, f fixture) {
	var logins []reply
	for _, name := range []string{"frequent1", "frequent2"} {
		first := f.signUp(t, name)
		logins = append(logins, first)
		for range 20 {
			logins = append(logins, f.logIn(t, name, password).want(t, ok))
		}
		f.wantEnded(t, first) // an account has at most 20 logins
		f.post(t, "/auth/logout", logins[len(logins)-1].with(fields{"everywhere": true})).want(t, ok)
	}
	if pages := f.Committed(pb.RevocationPageConcern); len(pages) < 2 {
		t.Fatalf("there are only %d pages", len(pages))
	}
	late := f.StartEdge()
	defer late.Stop()
	for _, login := range logins {
		f.at(late).whoAmI(t, login.Access).want(t, unauthorized, "the login has ended")
	}
	f.clock.Advance(12 * time.Minute)
	testkit.Until(t, "the old pages are deleted", func() bool { return len(f.Committed(pb.RevocationPageConcern)) == 1 })
}

func TestSecretCannotBeVisibleToEndUsers(t *testing.T) {
	for _, v := range []*rkcyv1.Visibility{{Public: true}, {Owner: []string{"id"}, Shows: new("")}} {
		_, err := access.Parse(new(pb.UserAccount).ProtoReflect().Descriptor(), v)
		if err == nil || !strings.Contains(err.Error(), "secret") {
			t.Errorf("%v: %v", v, err)
		}
	}
}

func TestLimitsOfAnAddress(t *testing.T) {
	if testing.Short() {
		t.Skip("hashes 200 passwords; left out with -short")
	}
	f := start(t, accounts.Config{SignUpsPerHour: 2})
	owner := f.signUp(t, "owner")
	f.signUp(t, "second")
	f.post(t, "/auth/signup", fields{"name": "third", "password": password}).want(t, tooMany)
	f.from(t, 1).signUp(t, "third")
	for range 2 {
		f.post(t, "/auth/send-reset", fields{"email": "a@example.com"}).want(t, ok)
	}
	f.post(t, "/auth/send-reset", fields{"email": "b@example.com"}).want(t, tooMany)

	for n := range 100 {
		f.logIn(t, "second", password).want(t, ok)
		f.logIn(t, fmt.Sprint("victim", n), "a leaked password").want(t, forbidden)
	}
	f.logIn(t, "second", password).want(t, tooMany)
	f.post(t, "/auth/login", owner.with(fields{"name": "owner", "password": password})).want(t, ok)
	f.from(t, 1).logIn(t, "second", password).want(t, ok)
}
