package main

import "testing"

const sampleProfile = `# callgrind format
cmd: meter -child hot
positions: line
events: Ir
summary: 9180

fl=(1) run.go
fn=(1) example.com/a/engine.run[go.shape.*example.com/b.T]
10 100
cfn=(2) crypto/internal/fips140/sha256.blockAVX2.abi0
calls=3 20
+1 9000
cfn=(3) example.com/a/engine.run[go.shape.int]'2
calls=1 10
* 50
-1 30
+2

fn=(3)
10 50

fn=(2)
20 9000
`

func TestProfileMergesVariantsAndCorrectsSHA(t *testing.T) {
	p, err := parseProfile(sampleProfile)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := p.total(), int64(180+3*shaInstructions); got != want {
		t.Errorf("total: %d, want %d", got, want)
	}
	got := *p.top(1, (*function).inclusive)[0]
	if want := (function{name: "engine.run", self: 180, callees: 9000, calls: 1}); got != want {
		t.Errorf("top function: %+v, want %+v", got, want)
	}
}

func TestInvalidProfileIsRejected(t *testing.T) {
	invalid := []string{"", "fn=(1) f\n", "10 5\n", "fn=(1)\n10 5\n", "fn=(1) f\n10 x\n", "fn=(1) f\ncalls=1 2\n"}
	for _, text := range invalid {
		if _, err := parseProfile(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
