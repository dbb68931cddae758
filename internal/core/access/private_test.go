package access_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// profile returns a message with a sensitive field, one that holds a sensitive field, and any further ones.
func profile(t *testing.T, more string) protoreflect.MessageDescriptor {
	t.Helper()
	source := fmt.Sprintf(`syntax = "proto3";
		message Profile { string user = 1; string name = 2; int64 gold = 3; string phone = 4 [debug_redact = true]; Home home = 5; %s }
		message Home { string town = 1; string street = 2 [debug_redact = true]; }`, more)
	accessor := protocompile.SourceAccessorFromMap(map[string]string{"profile.proto": source})
	files, err := (&protocompile.Compiler{Resolver: &protocompile.SourceResolver{Accessor: accessor}}).Compile(t.Context(), "profile.proto")
	if err != nil {
		t.Fatal(err)
	}
	return files[0].Messages().ByName("Profile")
}

// withheld returns the published terms by which a rule hides fields.
func withheld(t *testing.T, message protoreflect.MessageDescriptor, v *rkcyv1.Visibility) string {
	t.Helper()
	rule, err := access.Parse(message, v)
	if err != nil {
		t.Fatal(err)
	}
	var terms []string
	for _, term := range rule.Terms(message) {
		if access.WithholdsField(term) {
			terms = append(terms, term)
		}
	}
	return strings.Join(terms, " ")
}

func TestOnlyListedFieldsAreShown(t *testing.T) {
	for _, c := range []struct {
		shows      *string
		more, want string
	}{
		{nil, "", "-private:4 -sensitive:5"},
		{new(""), "", "-private:1 -private:2 -private:3 -private:4 -private:5"},
		{new("user, name,home"), "", "-private:3 -private:4 -sensitive:5"},
		{new("user, name,home"), "string added = 6;", "-private:3 -private:4 -private:6 -sensitive:5"},
		{new("user, name, phone, home.*"), "", "-private:3"},
	} {
		v := &rkcyv1.Visibility{Public: true, Owner: []string{"user"}, Shows: c.shows}
		if got := withheld(t, profile(t, c.more), v); got != c.want {
			t.Errorf("%v with %q: got %s, want %s", v, c.more, got, c.want)
		}
	}
}

// Each want is what release 0.2.0 has published for the rule.
func TestPrintedListEqualsTheReplacedOptions(t *testing.T) {
	message, user := profile(t, ""), []string{"user"}
	for want, v := range map[string]*rkcyv1.Visibility{
		"-private:3 -private:4 -sensitive:5": {Public: true, Owner: user, Private: []string{"gold"}},
		"-private:2 -sensitive:5":            {Public: true, Owner: user, Private: []string{"name"}, ShowSensitive: []string{"phone"}},
		"-private:4":                         {Public: true, Owner: user, ShowSensitive: []string{"home"}},
		"-private:3":                         {Owner: user, Private: []string{"gold"}},
	} {
		_, err := access.Parse(message, v)
		if err == nil {
			t.Fatalf("%v is accepted", v)
		}
		_, list, _ := strings.Cut(err.Error(), "shows: ")
		v.Private, v.ShowSensitive, v.Shows = nil, nil, new(strings.Trim(list, `"`))
		if got := withheld(t, message, v); got != want {
			t.Errorf("%v: got %s, want %s", v, got, want)
		}
	}
}

func TestSensitiveValuesWithinASensitiveFieldAreShownOnlyOnRequest(t *testing.T) {
	message := profile(t, "Home office = 6 [debug_redact = true];")
	for want, v := range map[string]*rkcyv1.Visibility{
		`write "office.*"`:    {Public: true, Shows: new("office")},
		`home, office.*"`:     {Public: true, ShowSensitive: []string{"office"}},
		"take the sensitive ": {Owner: []string{"user"}, Private: []string{"gold"}},
	} {
		if _, err := access.Parse(message, v); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %s", v, err, want)
		}
	}
}
