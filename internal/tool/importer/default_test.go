package importer

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// The default "now" stores what the column's default would, or the column has no such default.
func TestDefaultNowFollowsTimeZone(t *testing.T) {
	d := newDatabase(t)
	d.exec(t, `ALTER DATABASE `+d.conn.Config().Database+` SET TimeZone = 'America/New_York';
CREATE TABLE visit (id int PRIMARY KEY,
    plain timestamp NOT NULL DEFAULT now(),
    short timestamp(0) NOT NULL DEFAULT LOCALTIMESTAMP(0),
    utc timestamp NOT NULL DEFAULT timezone('utc', now()),
    tokyo timestamp NOT NULL DEFAULT (now() AT TIME ZONE 'Asia/Tokyo'),
    zoned timestamptz NOT NULL DEFAULT now(),
    shifted timestamptz NOT NULL DEFAULT timezone('utc', now()))`)
	if _, text, _ := d.imported(t, Choices{}, "visit"); strings.Count(text, `default: "now"`) != 5 {
		t.Errorf("the default of shifted is not the current time, but all others are:\n%s", text)
	}
	concerns, _, refused := d.imported(t, Choices{Without: []string{"visit.shifted"}}, "visit")
	if refused != "" {
		t.Fatal(refused)
	}
	m := concerns[0].Mapping
	for month, hour := range map[string]string{"01": "07", "07": "08"} {
		at, err := time.Parse(time.RFC3339, "2026-"+month+"-01T12:00:00Z")
		if err != nil {
			t.Fatal(err)
		}
		instance, err := m.Decode([]any{"1", nil, nil, nil, nil, nil})
		if err != nil {
			t.Fatal(err)
		}
		if err := concerns[0].Fit(at, instance); err != nil {
			t.Fatal(err)
		}
		got, err := m.Row("1", instance)
		day := "2026-" + month + "-01T"
		if want := []any{
			"1", day + hour + ":00:00", day + hour + ":00:00", day + "12:00:00", day + "21:00:00", day + "12:00:00Z",
		}; err != nil || !slices.Equal(got, want) {
			t.Errorf("the row is %v, %v; want %v", got, err, want)
		}
	}
}
