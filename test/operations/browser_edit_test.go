package operations

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	creditsv1 "github.com/rocketcycle/rocketcycle/examples/recipes/proto/credits/v1"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// builtInAccounts is the handler of accounts on which only the built-in commands run.
type builtInAccounts struct{ creditsv1.AccountHandler }

// fill replaces the value of an input of the open dialog.
func (p *page) fill(name, value string) {
	p.t.Helper()
	input := "document.querySelector(" + quote("dialog [name="+quote(name)+"]") + ")"
	p.await("there is an input "+name, input)
	eval[string](p, input+".value = "+quote(value)+"; "+input+".dispatchEvent(new Event('input')); ''")
}

// submit submits the open dialog, and waits until it shows a problem or a toast that contains the given text.
func (p *page) submit(reason, answer string) {
	p.t.Helper()
	eval[string](p, "document.getElementById('toasts').replaceChildren(); document.querySelector('#reason').value = "+quote(reason)+
		"; document.querySelector('#reason').focus(); ''")
	p.press(kb.Enter)
	p.await("the answer is "+answer,
		"[...document.querySelectorAll('.problem, .toast')].some((e) => e.innerText.includes("+quote(answer)+"))")
}

func TestBrowserAdminEditsInstances(t *testing.T) {
	w := newSite(t, true, teamv1.NewMember(nil), creditsv1.NewAccount(builtInAccounts{}))
	ctx := t.Context()
	w.characters("brock")
	p := w.open(t, "status of 401", "status of 403", "status of 400")
	p.scheme("light")
	p.await("the page asks for credentials", "document.querySelector('.signin #token')")
	eval[string](p, "document.querySelector('#token').value = "+quote(w.keys[auth.Admin])+
		"; document.querySelector('.signin').requestSubmit(); ''")

	// An edit is refused if the instance changes while the dialog is open.
	p.visit("#/instances/character/brock")
	p.button("main", "Edit")
	p.fill("fullname", "Brock Samson")
	if err := w.fund("brock", 5); err != nil {
		t.Fatal(err)
	}
	p.submit("ticket 1", "the instance has changed")
	p.inspect("instance-edit-refused")
	p.button("dialog", "Back")
	p.shows("1005")
	p.button("main", "Edit")
	p.fill("fullname", "Brock Samson")
	p.fill("currency.gold", "-1")
	p.submit("ticket 1", "negative")
	p.fill("currency.gold", "9007199254740993")
	p.inspect("instance-edit")
	p.submit("ticket 1", "Saved as version 3")
	p.shows("Brock Samson")
	brock, err := txn.Do(ctx, w.runner, rpgv1.CharacterRead("brock"))
	if err != nil || brock.GetFullname() != "Brock Samson" || brock.GetCurrency().GetGold() != 1<<53+1 || len(brock.GetItems()) != 1 {
		t.Errorf("after the edit: %v, %v", brock, err)
	}
	p.button("main", "Delete")
	p.inspect("instance-delete")
	p.submit("abuse", "Deleted character brock")
	p.shows("It does not exist")
	if _, err := txn.Do(ctx, w.runner, rpgv1.CharacterRead("brock")); txn.CodeOf(err) != errcode.NotFound {
		t.Errorf("after the deletion: %v", err)
	}

	// A hidden value survives an edit, unless the admin means to replace it.
	if _, err := txn.Do(ctx, w.runner, creditsv1.AccountCreate(&creditsv1.Account{Id: "a", WebhookSecret: "first-secret"})); err != nil {
		t.Fatal(err)
	}
	wantSecret := func(want string) {
		t.Helper()
		if a, err := txn.Do(ctx, w.runner, creditsv1.AccountRead("a")); err != nil || a.GetWebhookSecret() != want {
			t.Errorf("the secret is %q (%v), want %q", a.GetWebhookSecret(), err, want)
		}
	}
	p.visit("#/instances/account/a")
	p.button("main", "Edit")
	p.fill("webhook_url", "https://example.com/hook")
	p.scheme("dark")
	p.inspect("instance-edit-sensitive")
	p.scheme("light")
	p.submit("ticket 2", "Saved as version 2")
	wantSecret("first-secret")
	p.shows("example.com/hook")
	p.button("main", "Edit")
	p.fill("webhook_secret", "second-secret")
	p.submit("leaked", "would replace or remove the sensitive value of webhook_secret")
	eval[string](p, "document.querySelector('dialog [name=overwrite_sensitive]').click(); ''")
	p.submit("leaked", "Saved as version 3")
	wantSecret("second-secret")
	p.visit("#/instances?concern=account")
	p.button("main", "New account")
	p.fill("id", "copy")
	p.fill("webhook_secret", "(masked)")
	p.submit("a copy", `webhook_secret cannot be set to "(masked)"`)

	// A busy browser fires a dialog's close event after the next dialog has opened.
	dialogs := eval[int](p, `new Promise((done) => {
		const first = document.querySelector('dialog');
		first.close();
		[...document.querySelectorAll('main button')].find((b) => b.textContent.includes('New account')).click();
		const count = document.querySelectorAll('dialog').length;
		first.addEventListener('close', () => done(count));
	})`)
	if dialogs != 1 {
		t.Errorf("the page had %d dialogs, want 1", dialogs)
	}
	p.visit("#/instances?concern=member")
	if eval[bool](p, "Boolean(document.querySelector('dialog'))") {
		t.Fatal("the second dialog is still open on another page")
	}

	// The parts of a composite key are inputs and columns.
	for _, user := range []string{"https://login.example/ann", "bob"} {
		p.visit("#/instances?concern=member")
		p.button("main", "New member")
		p.fill("org", "acme")
		p.fill("user", user)
		p.fill("role", "ADMIN")
		p.inspect("instance-create")
		p.submit("ticket 3", "Created member acme / "+user)
		p.shows("Committed", "ADMIN")
	}
	p.inspect("instance-composite")
	p.visit("#/instances?concern=member&order_by=user desc")
	p.await("both members are listed", `document.querySelectorAll('tbody tr').length === 2 ||
		!document.querySelector('[aria-busy]') && !dispatchEvent(new Event('refresh'))`)
	table := eval[string](p, "[...document.querySelectorAll('tr')].map((r) => [...r.cells].map((c) => c.innerText)).join(';')")
	if want := "org,user ↓,role,revision;acme,https://login.example/ann,ADMIN,;acme,bob,ADMIN,"; table != want {
		t.Errorf("the table is %s, want %s", table, want)
	}
	p.inspect("instances-composite")

	p.visit("#/platform/audit")
	p.shows("kim-admin", "update instance", `character "brock": fullname, currency`, "ticket 1", "delete instance", "abuse")
	for _, value := range []string{"Samson", "second-secret", "example.com/hook"} {
		if strings.Contains(eval[string](p, "document.body.innerText"), value) {
			t.Errorf("the audit log has the value %s", value)
		}
	}

	for _, verb := range []string{"create", "update", "delete"} {
		code := eval[int](p, fmt.Sprintf(`fetch('/v1/platform/instances:%s', {method: 'POST', body: '{}', `+
			`headers: {'Content-Type': 'application/json', Authorization: 'Bearer %s'}}).then((r) => r.status)`,
			verb, w.keys[auth.Operator]))
		if code != http.StatusForbidden {
			t.Errorf("%s by an operator: status %d", verb, code)
		}
	}
}
