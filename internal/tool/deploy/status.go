package deploy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// maxCopyAge is the age at which the newest backup is overdue. The health check in stack/compose.yaml has it too.
const maxCopyAge = 26 * time.Hour

// status prints the state of each server and of the platform, and returns their problems.
func (s *session) status(ctx context.Context) error {
	var problems, commits []string
	shelves := make([]shelf, len(s.Servers))
	reachable := -1
	for i := range s.Servers {
		e := s.on(i, currentTag)
		s.step("server %d, %s", i+1, e.host)
		commit, stopped, err := s.printContainers(ctx, e)
		if err == nil {
			shelves[i], err = e.shelf(ctx)
		}
		if err != nil {
			problems = append(problems, fmt.Sprintf(`server %d cannot be examined; if it is lost, put a new one in its place, `+
				`and run "make deploy": %v`, i+1, err))
			continue
		}
		if reachable < 0 {
			reachable = i
		}
		commits = append(commits, commit)
		for _, service := range stopped {
			problems = append(problems,
				fmt.Sprintf(`%s is not working on server %d; see "go tool rkcy compose --server %[2]d logs %[1]s"`, service, i+1))
		}
		s.printShelf(shelves[i])
	}
	if len(slices.Compact(commits)) > 1 {
		problems = append(problems, `the servers run different versions; run "make deploy" or "go tool rkcy rollback"`)
	}
	problems = append(problems, s.backupProblems(shelves)...)
	if reachable == 0 {
		databases, _ := s.on(0, currentTag).databases(ctx) // a stopped database has been reported
		for _, name := range databases {
			if strings.HasPrefix(name, keptPrefix) {
				s.printf("an undo has kept the database %s, which no erasure reaches; when you no longer need it, run "+
					`"go tool rkcy compose exec postgres dropdb -U app %[1]s"`, name)
			}
		}
	}
	if reachable >= 0 {
		s.step("the platform")
		if err := s.on(reachable, currentTag).writing(s.stdout).cli(ctx, "status", "--deep"); err != nil {
			problems = append(problems, "the platform has problems: "+err.Error())
		}
	}
	if len(problems) > 0 {
		return fmt.Errorf("the deployment needs attention:\n%s", strings.Join(problems, "\n"))
	}
	return nil
}

// printContainers prints the version and the services of a server, and returns the services that are not working.
func (s *session) printContainers(ctx context.Context, e engine) (commit string, stopped []string, err error) {
	containers, err := e.containers(ctx)
	if err != nil {
		return "", nil, err
	}
	services, err := e.services(ctx)
	if err != nil {
		return "", nil, err
	}
	var states []string
	for _, service := range services {
		c := containers[service]
		state := cmp.Or(c.State.Status, "missing")
		// The health of the service "backup" only repeats backupProblems, up to a minute late.
		if c.isRunning() && c.State.Health.Status == "unhealthy" && service != "backup" {
			state = "unhealthy"
		}
		ownHasEnded := state == "exited" && c.State.ExitCode == 0 && !slices.Contains(stackServices(), service)
		if state != "running" && !ownHasEnded {
			stopped = append(stopped, service)
		}
		states = append(states, service+" "+state)
	}
	commit = containers["app"].commit()
	s.printf("commit: %s", commit)
	s.printf("services: %s", strings.Join(states, ", "))
	return commit, stopped, nil
}

func (s *session) printShelf(has shelf) {
	s.printf("disk: %d%% used", has.usedPercent)
	s.printf("backups: %d, the newest is %s", len(has.backups), cmp.Or(has.newest().name, "missing"))
	if !has.copied.IsZero() {
		s.printf("the newest backup that has left the server is %v old", has.now.Sub(has.copied))
	}
}

// backupProblems returns the problems of the backups. The shelf of a server that could not be examined is zero.
func (s *session) backupProblems(shelves []shelf) (problems []string) {
	onAnotherServer := false
	for i, has := range shelves {
		switch {
		case has.now.IsZero():
		case has.now.Sub(has.newest().taken) >= maxCopyAge:
			problems = append(problems,
				fmt.Sprintf(`server %d has no backup under 26 hours old; "make backups" takes one, or shows why not`, i+1))
		case i > 0:
			onAnotherServer = true
		}
	}
	const overdue = "no backup under 26 hours old has left the server; "
	switch first := shelves[0]; {
	case first.now.IsZero(), first.now.Sub(first.copied) < maxCopyAge:
	case s.Backups.Bucket != "":
		problems = append(problems, overdue+`"make backups" copies one to the bucket, or shows why not`)
	case !onAnotherServer:
		problems = append(problems, overdue+`set backups.bucket in `+settingsFile+`, or run "make backups" every day`)
	}
	return problems
}
