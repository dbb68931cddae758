package codegen_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestGoConstructorResolvesCollision(t *testing.T) {
	with := func(options string) string {
		dir := t.TempDir()
		source := header + "message NewUser {}\nmessage User { option (rkcy.v1.concern) = {" + options + "};" +
			"string id = 1 [(rkcy.v1.field).key = true]; }"
		if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	code := generatedGo(t, with(`go_constructor: "NewUserConcern"`))
	if !strings.Contains(code, "func NewUserConcern(h UserHandler)") || strings.Contains(code, "NewUser(") {
		t.Errorf("the constructor has not been renamed:\n%s", code)
	}
	for options, want := range map[string]string{
		``:                            "is taken by message NewUser",
		`go_constructor: "UserRead"`:  "is taken by the constructor of the read step",
		`go_constructor: "newUser"`:   "must be an exported Go name",
		`go_constructor: "NewUser()"`: "must be an exported Go name",
	} {
		if _, err := generate(t, with(options), "shop.proto"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("{%s}: got %v, want %s", options, err, want)
		}
	}
}
