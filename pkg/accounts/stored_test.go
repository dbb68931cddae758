package accounts_test

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// argonHash returns a hash as another program would, without normalizing the password.
func argonHash(variant, password string, memory, passes uint32) string {
	derive := map[string]func(_, _ []byte, _, _ uint32, _ uint8, _ uint32) []byte{"id": argon2.IDKey, "i": argon2.Key}[variant]
	salt, encode := []byte("sixteen bytes .."), base64.RawStdEncoding.EncodeToString
	key := derive([]byte(password), salt, passes, memory, 1, 32)
	return fmt.Sprintf("$argon2%s$v=19$m=%d,t=%d,p=1$%s$%s", variant, memory, passes, encode(salt), encode(key))
}

func testImport(t *testing.T, f fixture) {
	const typed = "½ of a password" // its normal form differs
	blowfish, _ := bcrypt.GenerateFromPassword([]byte(typed), bcrypt.MinCost)
	for n, hash := range []string{
		string(blowfish), strings.Replace(string(blowfish), "$2a$", "$2y$", 1),
		argonHash("id", typed, 64, 3), argonHash("i", typed, 64, 3), argonHash("id", typed, 19456, 2),
	} {
		key, email := fmt.Sprint(42+n), fmt.Sprint("imported", n, "@müller.example")
		imported := &pb.UserAccount{Id: key, Email: email, EmailConfirmed: true, PasswordHash: hash}
		if _, err := txn.Do(t.Context(), f, pb.UserAccountCreate(imported)); err != nil {
			t.Fatalf("%s: %v", hash, err)
		}
		f.logIn(t, email, password).want(t, forbidden)
		f.logIn(t, email, typed).want(t, ok, `"account|`+key, "xn--mller-kva")
		if stored, _ := txn.Do(t.Context(), f, pb.UserAccountRead(key)); !strings.Contains(stored.GetPasswordHash(), "id$v=19$m=19456,") {
			t.Errorf("after a login, %s has become %s", hash, stored.GetPasswordHash())
		}
		login := f.logIn(t, email, typed).want(t, ok)
		f.post(t, "/auth/logout", login.with(nil)).want(t, ok)
		f.wantEnded(t, login)
	}
	f.post(t, "/auth/reset", fields{"token": f.resetLink(t, "imported0@xn--mller-kva.example"), "new_password": password}).
		want(t, ok, `"account|42"`)

	valid := string(blowfish)
	for _, bad := range []*pb.UserAccount{
		{Id: "a|b", Name: "a", PasswordHash: valid},
		{Id: "1", PasswordHash: valid},
		{Id: "1", Email: "nobody", PasswordHash: valid},
		{Id: "1", Name: "a@example.com", PasswordHash: valid},
		{Id: "1", Name: "a", EmailConfirmed: true, PasswordHash: valid},
		{Id: "1", Name: "a"},
		{Id: "1", Email: "a@example.com"},
		{Id: "1", Name: "a", PasswordHash: "a plain password"},
		{Id: "1", Name: "a", PasswordHash: valid[:59]},
		{Id: "1", Name: "a", PasswordHash: strings.Replace(valid, "$04$", "$31$", 1)},
		{Id: "1", Name: "a", PasswordHash: strings.Replace(argonHash("id", typed, 64, 3), "m=64", "m=4000000", 1)},
		{Id: "1", Name: "a", PasswordHash: strings.Replace(argonHash("id", typed, 64, 3), "t=3", "t=0", 1)},
	} {
		if _, err := txn.Do(t.Context(), f, pb.UserAccountCreate(bad)); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%v: %v", bad, err)
		}
	}
}

// A wrong password may be the right one for another site.
func TestWrongPasswordOfAnImportedUserIsNotRecorded(t *testing.T) {
	var recorded atomic.Value
	f := start(t, accounts.Config{}, func(app *platform.Application) {
		for i, function := range app.Services[0].Functions {
			app.Services[0].Functions[i].Run = func(tx txn.Tx, in proto.Message) (proto.Message, error) {
				if login, isLogin := in.(*pb.PasswordInput); isLogin {
					recorded.Store(login.GetRehash())
				}
				return function.Run(tx, in)
			}
		}
	})
	imported := &pb.UserAccount{Id: "42", Name: "ann", PasswordHash: argonHash("id", password, 64, 3)}
	if _, err := txn.Do(t.Context(), f, pb.UserAccountCreate(imported)); err != nil {
		t.Fatal(err)
	}
	f.logIn(t, "ann", otherPassword).want(t, forbidden)
	if hash := recorded.Load(); hash != "" {
		t.Errorf("the transaction has got the hash %v", hash)
	}
}

func testMaxLoginAge(t *testing.T, f fixture) {
	login := f.signUp(t, "active")
	for range 3 {
		f.clock.Advance(29 * 24 * time.Hour)
		login = f.refresh(t, login.Refresh).want(t, ok)
	}
	f.clock.Advance(3 * 24 * time.Hour)
	f.post(t, "/auth/delete-account", login.with(fields{"password": password})).want(t, unauthorized)
	f.refresh(t, login.Refresh).want(t, unauthorized, "NOT_LOGGED_IN")
}

func TestAccountsOfTheFirstReleaseKeepWorking(t *testing.T) {
	f := start(t, accounts.Config{}, func(app *platform.Application) {
		for i := range app.Concerns {
			app.Concerns[i].ValidateCreate = nil // that release had none
		}
	})
	short := func(secret string) []byte {
		sum := sha256.Sum256([]byte(secret))
		return sum[:16]
	}
	const key = "01980000-0000-7000-8000-000000000001"
	family, secret, now := strings.Repeat("F", 26), strings.Repeat("S", 26), timestamppb.New(f.clock.Now())
	login := &pb.Login{
		Id: base64.RawURLEncoding.EncodeToString(short(family)), AccessExpires: now,
		Children: []*pb.RefreshToken{{Hash: short(secret), Issued: now}},
	}
	hash := argonHash("id", password, 19456, 2)
	for _, stored := range []*pb.UserAccount{
		{Id: key, Email: "ann@müller.example", Logins: []*pb.Login{login}},
		{Id: "twin", Email: "ann@xn--mller-kva.example"},
		{Id: "bob; the.first", Email: "bob@müller.example"},
	} {
		stored.PasswordHash = hash
		stored.EmailConfirmed = true
		if _, err := txn.Do(t.Context(), f, pb.UserAccountCreate(stored)); err != nil {
			t.Fatal(err)
		}
	}
	f.logIn(t, "ann@müller.example", password).want(t, ok, key)
	f.logIn(t, "ann@xn--mller-kva.example", password).want(t, ok, "account|twin")

	bob := f.logIn(t, "bob@xn--mller-kva.example", password).want(t, ok, "the.first")
	f.post(t, "/auth/logout", bob.with(nil)).want(t, ok)
	f.wantEnded(t, bob)
	f.post(t, "/auth/reset", fields{"token": f.resetLink(t, "bob@müller.example"), "new_password": otherPassword}).want(t, ok, "the.first")
	f.post(t, "/auth/signup", fields{"email": "bob@xn--mller-kva.example", "password": password}).want(t, ok)
	f.mail(t, "bob@xn--mller-kva.example", accounts.MailTaken)

	token := key + "." + family + "." + secret // its age counts from its first refresh
	for range 4 {
		f.clock.Advance(29 * 24 * time.Hour)
		token = f.refresh(t, token).want(t, ok, key).Refresh
	}
	f.clock.Advance(3 * 24 * time.Hour)
	f.refresh(t, token).want(t, unauthorized)
}
