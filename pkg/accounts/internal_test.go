package accounts

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/trustelem/zxcvbn/frequency"
	"google.golang.org/protobuf/proto"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestProductionNeedsKeys(t *testing.T) {
	t.Setenv(EnvKeyFile, "")
	file, key := filepath.Join(t.TempDir(), "accounts.key"), strings.Repeat("k", minKeyLength)
	for _, cfg := range []Config{{}, {KeyFile: file}} {
		if _, err := cfg.open(service.Host{}); err == nil || !strings.Contains(err.Error(), "openssl rand") {
			t.Errorf("%+v: %v", cfg, err)
		}
	}
	t.Setenv(EnvKeyFile, file)
	for text, valid := range map[string]bool{
		"": false, "short\n": false, key + "\n# this is the key of last year's release\n": false, key + "\r\n\r\n" + key: true,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := (Config{}).open(service.Host{}); (err == nil) != valid || err != nil && strings.Contains(err.Error(), key) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestKeysCanBeRotated(t *testing.T) {
	tokensWith := func(keys ...[]byte) *accessTokens { return &accessTokens{keys: keys, now: time.Now} }
	old, next := []byte("old"), []byte("next")
	token, err := tokensWith(old, next).issue("ann", "1", time.Now().Add(time.Hour))
	if err != nil || !strings.HasPrefix(token, accessPrefix()) {
		t.Fatal(token, err)
	}
	if got, err := tokensWith(next, old).parse(token); err != nil || got.account != "ann" {
		t.Errorf("after the keys have changed places: %v, %v", got, err)
	}
	if _, err := tokensWith(next).parse(token); txn.CodeOf(err) != errcode.Unauthenticated {
		t.Errorf("after the old key has been removed: %v", err)
	}
}

func TestCommonPasswordsAreRefused(t *testing.T) {
	n := 0
	for _, password := range frequency.FrequencyLists["passwords"] {
		if utf8.RuneCountInString(password) < minPasswordLength {
			continue
		}
		n++
		if n%100 == 0 && checkNewPassword("password", password) == nil {
			t.Errorf("%q is accepted", password)
		}
	}
	if n < 3000 {
		t.Errorf("the list has only %d passwords that are long enough", n)
	}
	// These are common too, but on none of the lists.
	for _, password := range []string{
		"987654321", "0987654321", "123123123", "12341234", "12121212", "19871987", "abcdefgh", "lkjhgfdsa", "PasswordPassword",
		"29021996", "12251990", "19901225",
	} {
		if checkNewPassword("password", password) == nil {
			t.Errorf("%q is accepted", password)
		}
	}
}

func TestHashNamesItsParameters(t *testing.T) {
	want := fmt.Sprintf("$argon2id$v=19$m=%d,t=%d,p=1$", argonMemoryKiB, argonPasses)
	if hash := hashPassword("a"); !strings.HasPrefix(hash, want) || hash == hashPassword("a") || passwordMatches("", "") {
		t.Errorf("the hash is %s", hash)
	}
}

func TestFloodDelaysOtherLanesLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const took = 40 * time.Millisecond
		q := newHashQueue(2)
		run := func(l lane) (time.Duration, error) {
			began := time.Now()
			err := q.run(t.Context(), l, func() error { return nil }, func() { time.Sleep(took) })
			return time.Since(began), err
		}
		var flood sync.WaitGroup
		began := time.Now()
		for range 2 * crowded {
			flood.Go(func() { _, _ = run(lane{address: "attacker"}) })
		}
		synctest.Wait()
		if wait, err := run(lane{address: "user"}); err != nil || wait > 4*took {
			t.Errorf("during a flood from one address: %v, %v", wait, err)
		}
		flood.Wait()
		if total := time.Since(began); total < 2*crowded*took || total > 3*crowded*took {
			t.Errorf("%d hashes, and as many rests, have taken %v", crowded, total)
		}
		for n := range 2 * full {
			flood.Go(func() { _, _ = run(lane{address: fmt.Sprint(n)}) })
		}
		synctest.Wait()
		if wait, err := run(lane{address: "user", known: true}); err != nil || wait > 6*took {
			t.Errorf("a known device during a flood from many addresses: %v, %v", wait, err)
		}
		flood.Wait()
		time.Sleep(took)
		if q.waiting != 0 || len(q.lanes) != 0 {
			t.Errorf("%d requests and %d lanes are left", q.waiting, len(q.lanes))
		}
	})
}

// newAccountRunner answers every request for a link as if a new account had just signed up with its address.
type newAccountRunner struct{ email string }

func (r *newAccountRunner) Run(context.Context, txn.Step) (*txn.Result, error) {
	value, err := proto.Marshal(&pb.Outcome{User: &pb.User{Email: r.email}})
	return &txn.Result{Value: value}, err
}

func TestManyAccountsCannotFloodAMailbox(t *testing.T) {
	runner, sent, now := &newAccountRunner{}, 0, time.Now()
	m := newMailer(service.Host{Runner: runner, Now: func() time.Time { return now }}, Config{Send: func(context.Context, Mail) error {
		sent++
		return nil
	}})
	for _, purpose := range []pb.Link_Purpose{pb.Link_CONFIRM, pb.Link_RESET} {
		for _, address := range []string{"Ann+N@example.com", "ann@example.com", "bob@example.com"} {
			sent = 0
			for n := range 100 {
				runner.email = strings.Replace(address, "N", fmt.Sprint(n), 1)
				_ = m.deliver(t.Context(), &pb.MailInput{Purpose: purpose})
			}
			if sent != mailboxRate().burst {
				t.Errorf("%s has got %d links to %s", address, sent, purpose)
			}
		}
	}
}

func TestRequestDoesNotWaitUntilItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, admit := newHashQueue(2), func() error { return nil }
		go func() { _ = q.run(t.Context(), lane{}, admit, func() { time.Sleep(20 * time.Second) }) }()
		synctest.Wait()
		if err := q.run(t.Context(), lane{}, admit, func() {}); err == nil {
			t.Error("a request has begun to hash after 20 of its 30 seconds")
		}
		time.Sleep(time.Minute)
	})
}

func TestRefreshTokensAreRandom(t *testing.T) {
	seen := map[string]bool{}
	for range 100 {
		token := newRefreshToken()
		for _, secret := range []string{token.family, token.secret} {
			if bits := 5 * len(secret); bits < 128 || seen[secret] { // it is in base32
				t.Fatalf("%q is too short, or has been generated before", secret)
			}
			seen[secret] = true
		}
	}
}
