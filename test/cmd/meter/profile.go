package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Valgrind hides the processor's SHA extensions, so SHA-256 runs this function instead. With them, a call takes about
// shaInstructions for the one block that it usually has.
const (
	shaFunction     = "sha256.blockAVX2.abi0"
	shaInstructions = 170
)

// profile maps the names of functions to their costs.
type profile map[string]*function

// function is the cost of one function in the whole measured part.
type function struct {
	name string
	// self counts the function's own instructions, and callees those of its calls of other functions.
	self, callees int64
	calls         int64
}

// inclusive is only a guide. It includes the uncorrected cost of SHA-256, and counts twice what is within a call of the
// same function. Callgrind also loses track of the callers when a goroutine's stack is switched or moved.
func (f *function) inclusive() int64 { return f.self + f.callees }

func (p profile) total() (instructions int64) {
	for _, f := range p {
		instructions += f.self
	}
	return instructions
}

// top returns the n functions with the highest cost.
func (p profile) top(n int, cost func(*function) int64) []*function {
	sorted := slices.SortedFunc(maps.Values(p), func(a, b *function) int {
		return cmp.Or(cmp.Compare(cost(b), cost(a)), cmp.Compare(a.name, b.name))
	})
	return sorted[:min(n, len(sorted))]
}

// parseProfile reads the output of callgrind, whose format valgrind's manual describes.
func parseProfile(text string) (profile, error) {
	p := &profileParser{profile: profile{}, byID: map[string]*function{}}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if err := p.parseLine(line); err != nil {
			return nil, fmt.Errorf("line %q: %w", line, err)
		}
	}
	if p.profile.total() == 0 { // such a count would pass every check
		return nil, errors.New("the profile has no instructions")
	}
	if sha := p.profile[shaFunction]; sha != nil {
		sha.self = sha.calls * shaInstructions
	}
	return p.profile, nil
}

type profileParser struct {
	profile profile
	byID    map[string]*function
	// caller is the function that the lines describe, and callee the function of its latest call.
	caller, callee *function
	// inCall is set if the next cost is that of the call.
	inCall bool
}

func (p *profileParser) parseLine(line string) (err error) {
	kind, value, _ := strings.Cut(line, "=")
	switch {
	case kind == "fn":
		p.caller, err = p.function(value)
	case kind == "cfn":
		p.callee, err = p.function(value)
	case kind == "calls":
		err = p.addCalls(value)
	case line != "" && strings.ContainsAny(line[:1], "0123456789+-*"):
		err = p.addCost(line)
	}
	return err
}

// function resolves "(ID) NAME", or "(ID)" if the name was given before.
func (p *profileParser) function(reference string) (*function, error) {
	id, name, named := strings.Cut(reference, " ")
	if named {
		name = shorten(name)
		if p.profile[name] == nil {
			p.profile[name] = &function{name: name}
		}
		p.byID[id] = p.profile[name]
	}
	if p.byID[id] == nil {
		return nil, errors.New("the function has no name")
	}
	return p.byID[id], nil
}

// addCalls reads "COUNT POSITION".
func (p *profileParser) addCalls(value string) error {
	count, _, _ := strings.Cut(value, " ")
	n, err := strconv.ParseInt(count, 10, 64)
	if err != nil {
		return err
	}
	if p.callee == nil {
		return errors.New("the call has no function")
	}
	p.callee.calls += n
	p.inCall = true
	return nil
}

// addCost reads "POSITION COST". A cost of zero may be left out.
func (p *profileParser) addCost(line string) error {
	inCall := p.inCall
	p.inCall = false
	_, cost, _ := strings.Cut(line, " ")
	n, err := strconv.ParseInt(cmp.Or(cost, "0"), 10, 64)
	switch {
	case err != nil:
		return err
	case p.caller == nil:
		return errors.New("the cost has no function")
	case !inCall:
		p.caller.self += n
	case p.callee != p.caller: // the cost of a recursive call is counted already
		p.caller.callees += n
	}
	return nil
}

// nameDetails matches the type arguments and the directories in the name of a function, and the depth of recursion that
// callgrind appends.
var nameDetails = regexp.MustCompile(`\[.*\]|[\w.\-]+/|'\d+$`)

func shorten(name string) string { return nameDetails.ReplaceAllString(name, "") }
