package tunnel

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/credentials"

	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// authority is a CA that issues node certificates.
type authority struct {
	*devtls.Authority
	t *testing.T
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	a, err := devtls.New(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return &authority{a, t}
}

// node returns the configuration of a node with a DNS name.
func (a *authority) node(file, name string) Config {
	a.t.Helper()
	files, err := a.Node(file, name)
	if err != nil {
		a.t.Fatal(err)
	}
	return Config{Name: name, CertFile: files.Cert, KeyFile: files.Key, CAFile: a.CertFile}
}

// Nodes with certificates for the same platform from the same CA can call each other. Both client
// and server reject a peer with no certificate, or with one for another platform or from another
// CA.
func TestTLSAcceptsOnlyNodesOfSamePlatform(t *testing.T) {
	ours, theirs := newAuthority(t), newAuthority(t)
	asked := 0
	h := fake{read: func(_ context.Context, r Read) ([]Answer, error) { asked++; return found(r.Keys), nil }}
	addr, _ := serve(t, ours.node("server", "rpg.test"), h)
	d := &directory{}
	d.Store("a", addr)
	ask := func(cfg Config, at string) error {
		_, err := dial(t, cfg, d).Read(within(t), at, Read{Keys: []string{"k"}})
		return err
	}
	if err := ask(ours.node("client", "rpg.test"), "a"); err != nil || asked != 1 {
		t.Fatal(err)
	}
	outsider := theirs.node("client", "rpg.test")
	mixed := outsider // trusts our CA, but its own certificate is untrusted
	mixed.CAFile = ours.CertFile
	other := ours.node("other", "rpg.prod")
	for name, cfg := range map[string]Config{
		"no certificate":        {},
		"another authority":     outsider,
		"signed by another one": mixed,
		"another platform":      other,
	} {
		if err := ask(cfg, "a"); txn.CodeOf(err) != errcode.Unavailable {
			t.Errorf("%s: %v", name, err)
		}
	}
	if asked != 1 {
		t.Errorf("%d calls were let in", asked)
	}
	// A certificate from the right CA is not enough: the server must also check the platform name.
	id, err := other.WithDefaults().identity()
	if err != nil {
		t.Fatal(err)
	}
	id.name = "rpg.test" // trusts the server, but presents a certificate for rpg.prod
	impostor := dial(t, ours.node("again", "rpg.test"), d)
	impostor.creds = credentials.NewTLS(id.client())
	if _, err := impostor.Read(within(t), "a", Read{Keys: []string{"k"}}); txn.CodeOf(err) != errcode.Unavailable || asked != 1 {
		t.Errorf("a node of another platform calls: %v", err)
	}
	for name, cfg := range map[string]Config{
		"plain": {}, "prod": ours.node("prod", "rpg.prod"), "theirs": theirs.node("server", "rpg.test"),
	} {
		addr, _ := serve(t, cfg, h)
		d.Store(name, addr)
		if err := ask(ours.node("client", "rpg.test"), name); txn.CodeOf(err) != errcode.Unavailable || asked != 1 {
			t.Errorf("%s was called: %v", name, err)
		}
	}
	wrong := ours.node("wrong", "rpg.test")
	wrong.Name = "rpg.dev"
	if _, err := Listen(wrong, h); txn.CodeOf(err) != errcode.InvalidArgument ||
		!strings.Contains(err.Error(), "needs the DNS name rpg.dev") {
		t.Errorf("a certificate of another name: %v", err)
	}
}
