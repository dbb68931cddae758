package deploy

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// releaseCheck is the part of the output of "platform update --dry-run --json" that we need.
type releaseCheck struct {
	Conflicts, Violations, Irreversible, Unchecked []string
}

// dryRun checks the engine's version of the program against the platform. A finding is not an error.
func (e engine) dryRun(ctx context.Context) (releaseCheck, error) {
	var out bytes.Buffer
	var result struct{ Check releaseCheck }
	err := e.writing(&out).cli(ctx, "platform", "update", "--dry-run", "--json")
	malformed := json.Unmarshal(out.Bytes(), &result)
	switch c := result.Check; {
	case err != nil && len(c.Conflicts)+len(c.Violations) == 0:
		return c, fmt.Errorf("platform update --dry-run: %w", err)
	case malformed != nil:
		return c, fmt.Errorf("platform update --dry-run: %w", malformed)
	}
	return result.Check, nil
}

func (d *deployment) checkProxy(ctx context.Context) error {
	if err := d.on(0, nextTag).once(ctx, "caddy", "adapt"); err != nil {
		return fmt.Errorf("check the configuration of Caddy: %w", err)
	}
	return nil
}

func (d *deployment) checkRelease(ctx context.Context) error {
	inUse := slices.IndexFunc(d.found, serverState.isInUse)
	if inUse < 0 { // there is nothing to conflict with
		return nil
	}
	d.step("checking the new version")
	check, err := d.on(0, nextTag).dryRun(ctx)
	if err != nil {
		return err
	}
	// After a rollback, calls of the abandoned version wait for it. They must not block a fix of the running version, which
	// lacks their functions too.
	if slices.ContainsFunc(check.Conflicts, isLack) {
		running, err := d.on(inUse, currentTag).dryRun(ctx)
		if err != nil {
			return err
		}
		check.Conflicts = slices.DeleteFunc(check.Conflicts, func(conflict string) bool {
			same := func(other string) bool { return lacked(other) == lacked(conflict) }
			return isLack(conflict) && slices.ContainsFunc(running.Conflicts, same)
		})
	}
	for _, text := range check.Irreversible {
		d.printf("no way back: %s", text)
	}
	for _, text := range check.Unchecked {
		d.printf("not checked: %s", text)
	}
	problems := slices.Concat(check.Conflicts, check.Violations)
	if len(problems) == 0 {
		return nil
	}
	if slices.ContainsFunc(problems, isLack) {
		problems = append(problems, `To return to the previous version, run "go tool rkcy rollback", after which such calls wait.`)
	}
	return fmt.Errorf("the new version conflicts with the platform:\n%s", strings.Join(problems, "\n"))
}

// lacked returns the function or command that a conflict says the program lacks, or "" for any other conflict.
func lacked(conflict string) string {
	rest, ok := strings.CutPrefix(conflict, "this program lacks ")
	if !ok {
		return ""
	}
	name, _, _ := strings.Cut(rest, ", which has ")
	return name
}

func isLack(conflict string) bool { return lacked(conflict) != "" }
