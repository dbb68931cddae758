package accountstest

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
)

// Password is the password of every user that SignUp creates.
const Password = "a password for tests"

// Form is what a user enters to sign up. It needs an address or a name.
type Form struct {
	// Email is the user's address.
	Email string
	// Name is the name with which the user can log in.
	Name string
	// Details is passed to accounts.Config.OnSignUp.
	Details map[string]string
}

// Login is a user who is logged in.
type Login struct {
	// User describes the account.
	User accounts.User `json:"user"`
	// Token is the access token, for use with Clients.As or as a bearer token. It expires after ten minutes of the
	// platform's clock. A test that advances the clock further can pass User.ID to Platform.Token instead.
	Token string `json:"access_token"`
}

// SignUp creates an account through the platform's edge, so that accounts.Config.OnSignUp runs. It fails the test if
// the sign-up is refused.
func SignUp(t testing.TB, p *platformtest.Platform, form Form) Login {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("sign-up: %v", err)
		}
	}
	body, err := json.Marshal(map[string]any{"email": form.Email, "name": form.Name, "details": form.Details, "password": Password})
	check(err)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, p.HTTP()+"/auth/signup", bytes.NewReader(body))
	check(err)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	check(err)
	defer func() { _ = response.Body.Close() }()
	body, err = io.ReadAll(response.Body)
	check(err)
	if response.StatusCode != http.StatusOK {
		t.Fatalf("sign-up: %s: %s", response.Status, body)
	}
	var login Login
	check(json.Unmarshal(body, &login))
	return login
}
