package health

import (
	"strings"
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestCauseComesBeforeItsEffects(t *testing.T) {
	of := func(k Kind, concern, target string) *rkcyv1.Problem {
		p := k.New("", "")
		p.Concern, p.Target = concern, target
		return p
	}
	for stopped, want := range map[string]string{
		"main": "database_unavailable >requests_failing >database_unavailable >loads_failing >storage_lag >database_unreachable " +
			"saga_stuck storage_lag dead_letters",
		"reports": "database_unavailable >database_unavailable >storage_lag " +
			"requests_failing saga_stuck loads_failing storage_lag dead_letters database_unreachable",
	} {
		problems := Explain([]*rkcyv1.Problem{
			of(DeadLetters, "player", ""), of(DatabaseUnreachable, "", ""), of(RequestsFailing, "", ""), of(SagaStuck, "player", ""),
			of(DatabaseUnavailable, "player", stopped), of(LoadsFailing, "player", ""), of(StorageLag, "player", "main"),
			of(StorageLag, "player", "reports"), of(DatabaseUnavailable, "", stopped),
		}, "main")
		var got []string
		for _, p := range problems {
			got = append(got, strings.Replace(p.GetCausedBy(), DatabaseUnavailable.Name, ">", 1)+p.GetReason())
		}
		if strings.Join(got, " ") != want || problems[0].GetConcern() != "" {
			t.Errorf("with %s stopped:\n got %v\nwant %s", stopped, got, want)
		}
	}
}

func TestEveryCauseIsCritical(t *testing.T) {
	for _, c := range causations() {
		if c.cause.Severity != Critical {
			t.Errorf("%s would be listed before worse problems", c.cause.Name)
		}
	}
}
