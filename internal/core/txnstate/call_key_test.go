package txnstate

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// callKeyOf returns the call key of a new saga that is at the last of the given commands.
func callKeyOf(key, fingerprint, commands string) string {
	id := txn.NewID()
	v := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:]}, Saga: &rkcyv1.Saga{}}
	if key != "" {
		v.Txn.Idempotency = &rkcyv1.Idempotency{Key: key, Fingerprint: []byte(fingerprint)}
	}
	for i, command := range strings.Fields(commands) {
		v.Saga.Steps = append(v.Saga.Steps, &rkcyv1.Step{Concern: "order", Key: txn.NewID().String(), Command: command})
		v.Saga.Position = uint32(i)
	}
	return CallKey(v)
}

func TestCallKeyIdentifiesRequestAndStep(t *testing.T) {
	const want = "571dbf63-d802-878f-b273-bc4554903740.Pay.1" // other services have stored such keys
	for _, commands := range []string{"Pay", "Reserve Pay", "read read Reserve Pay"} {
		if got := callKeyOf("4:anna:k", "checkout", commands); got != want {
			t.Errorf("the key of %q is %s, want %s", commands, got, want)
		}
	}
	seen := map[string]string{want: "the original"}
	for name, key := range map[string]string{
		"another caller":             callKeyOf("3:bob:k", "checkout", "Pay"),
		"another key":                callKeyOf("4:anna:l", "checkout", "Pay"),
		"another fingerprint":        callKeyOf("4:anna:k", "donation", "Pay"),
		"the same concatenation":     callKeyOf("4:anna:kc", "heckout", "Pay"),
		"a second payment":           callKeyOf("4:anna:k", "checkout", "Pay Pay"),
		"another command":            callKeyOf("4:anna:k", "checkout", "Ship"),
		"a request without a key":    callKeyOf("", "", "Pay"),
		"the next one without a key": callKeyOf("", "", "Pay"),
	} {
		if other, ok := seen[key]; ok {
			t.Errorf("%s and %s share the key %s", name, other, key)
		}
		seen[key] = name
	}
}
