package auth_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Generate an API key and authenticate with it.
func Example() {
	key, line, err := auth.NewKey("nightly-report", auth.Viewer)
	if err != nil {
		log.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "keys")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "keys.txt")
	if err := os.WriteFile(file, []byte(line+"\n"), 0o600); err != nil { // the file holds only the key's hash
		log.Fatal(err)
	}
	a, err := auth.New(auth.Config{KeyFile: file})
	if err != nil {
		log.Fatal(err)
	}
	defer a.Close()

	who, err := a.Authenticate(context.Background(), auth.Credentials{APIKey: []string{key}})
	fmt.Println(who, err)
	fmt.Println("may run transactions:", who.Role >= auth.Submitter)
	_, err = a.Authenticate(context.Background(), auth.Credentials{APIKey: []string{"rkcy_guessed"}})
	fmt.Println(err != nil)
	// Output:
	// key:nightly-report (viewer) <nil>
	// may run transactions: false
	// true
}

// A hand-written method or an interceptor can apply rules of its own to the caller.
func ExamplePrincipalFrom() {
	export := func(ctx context.Context) error {
		if who, ok := auth.PrincipalFrom(ctx); ok && who.Role < auth.Operator {
			return txn.Errorf(errcode.PermissionDenied, "%s may not export", who.Name)
		}
		return nil
	}
	// In a real request, the edge puts the principal into the context.
	ctx := auth.WithPrincipal(context.Background(), auth.Principal{Kind: auth.KindKey, Name: "kiosk", Role: auth.Viewer})
	fmt.Println(export(ctx))
	// Output: PERMISSION_DENIED: kiosk may not export
}
