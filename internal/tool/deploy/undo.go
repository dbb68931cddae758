package deploy

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// keptPrefix begins the name under which an undo keeps the old database.
const keptPrefix = "app_undone_"

var notInDatabaseName = regexp.MustCompile(`[^a-z0-9]`)

// undoing is one run of "rkcy undo". Its steps, and the state after an interruption, are:
//
//  1. ask, and stop the program;
//  2. rename the database, and create an empty one. A deployment would now restore it, and lose nothing;
//  3. plan the recovery. If that fails, step 2 is reversed, and the program starts again;
//  4. recover, which deletes the log. Another run skips step 2, because the kept database exists, and finishes this one;
//  5. start the program, and take a backup. From here on, a deployment finishes the work.
type undoing struct {
	*session

	// backup is the name of the backup to return to. The default is that from before the last release.
	backup string
	// acceptLoss returns to the backup itself, without what the log has up to the release.
	acceptLoss bool
	yes        bool

	// tag is that of the version which will run afterwards.
	tag string
}

func (u *undoing) undo(ctx context.Context) error {
	found, err := u.inventories(ctx)
	if err != nil {
		return err
	}
	first := u.on(0, currentTag)
	shelf, err := first.shelf(ctx)
	if err != nil {
		return err
	}
	b, err := u.choose(shelf, found[0].images)
	if err != nil {
		return err
	}
	if u.acceptLoss {
		b.replaced = ""
	}
	// The previous version may be unable to start before the undo, so a rollback cannot be a precondition.
	u.tag = currentTag
	switch {
	case b.image != "" && b.image == found[0].images[previousTag]:
		u.tag = previousTag
		u.printf("The version before the last deployment will run again.")
	case b.image != found[0].images[currentTag]:
		u.printf("The present version will keep running, and its migrations will be applied to the backup.")
	}
	kept := keptPrefix + notInDatabaseName.ReplaceAllString(strings.ToLower(strings.TrimSuffix(b.name, beforeRelease)), "")
	if err := u.confirm(b, kept, shelf.now); err != nil {
		return err
	}
	// The previous version has kept running after the backup, until it was replaced. The log has what it did meanwhile.
	options := []string{"--backup", "/backups/" + b.name, "--undo-erasures", "--reason", "rkcy undo"}
	if b.replaced != "" {
		options = append(options, "--until", b.replaced)
	} else {
		options = append(options, "--accept-loss")
	}
	if err := u.spreadImage(ctx, found, u.tag, 0); err != nil {
		return err
	}
	if err := u.prepare(ctx, kept, options); err != nil {
		return errors.Join(err, u.startProgram(context.WithoutCancel(ctx)))
	}
	if u.tag == previousTag { // from here on, the newer version must not start, even after an interruption
		if err := u.demote(ctx); err != nil {
			return fmt.Errorf("%w\nthe program is stopped; to finish, run the same command again", err)
		}
	}
	u.step("restoring %s", b.name)
	if err := first.noticing(u.stdout).recoverLog(ctx, options...); err != nil {
		return fmt.Errorf("%w\nthe program is stopped; to finish, run the same command again", err)
	}
	if err := u.startProgram(ctx); err != nil {
		return fmt.Errorf("the data is restored, but: %w", err)
	}
	if err := u.backUp(ctx, false); err != nil { // the older ones belong to the old log
		return fmt.Errorf("the data is restored, but: %w", err)
	}
	u.step("undone; the old database is kept as %s, until you drop it", kept)
	return nil
}

// choose returns the backup to return to. images has the IDs of the versions that the server has.
func (u *undoing) choose(s shelf, images map[string]string) (storedBackup, error) {
	var names []string
	for _, b := range slices.Backward(s.backups) {
		hasItsVersion := b.image != "" && (b.image == images[currentTag] || b.image == images[previousTag])
		if b.name == u.backup || u.backup == "" && hasItsVersion {
			return b, nil
		}
		names = append(names, b.name)
	}
	problem := fmt.Sprintf("the server has no backup %q", u.backup)
	if u.backup == "" {
		problem = "no backup is from just before a release that can be undone; name one"
	}
	return storedBackup{}, fmt.Errorf("%s. The backups are:\n%s", problem, cmp.Or(strings.Join(names, "\n"), "none"))
}

func (u *undoing) confirm(b storedBackup, kept string, now time.Time) error {
	since := b.taken
	if replaced, err := time.Parse(time.RFC3339, b.replaced); err == nil {
		since = replaced
	}
	u.printf("This returns all data of %s to %s, with the backup %s.", u.Domain, since.UTC().Format(time.RFC3339), b.name)
	u.printf("EVERY TRANSACTION OF THE LAST %v WILL BE LOST, even the correct ones.", now.Sub(since).Round(time.Second))
	u.printf(`Data that you have erased since then comes back, and "make status" fails until you have erased it again.`)
	u.printf("The product is down meanwhile. The present database is kept as %s.", kept)
	if u.yes {
		return nil
	}
	u.printf("Type %s to confirm:", u.name)
	line, _ := bufio.NewReader(u.stdin).ReadString('\n') // an error leaves it incomplete
	if strings.TrimSpace(line) != u.name {
		return errors.New("not confirmed; nothing was changed")
	}
	return nil
}

// prepare does steps 1 to 3.
func (u *undoing) prepare(ctx context.Context, kept string, options []string) error {
	u.step("stopping the program")
	for i := range u.Servers {
		if err := u.on(i, currentTag).compose(ctx, "stop", "app", "backup"); err != nil {
			return fmt.Errorf("stop the program: %w", err)
		}
	}
	first := u.on(0, u.tag)
	databases, err := first.databases(ctx)
	if err != nil {
		return err
	}
	const disconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'app'"
	resumes := slices.Contains(databases, kept)
	if !resumes {
		if _, err := first.sql(ctx, disconnect, "ALTER DATABASE app RENAME TO "+kept); err != nil {
			return fmt.Errorf("rename the database: %w", err)
		}
	}
	if !resumes || !slices.Contains(databases, "app") {
		_, err = first.sql(ctx, "CREATE DATABASE app")
	}
	if err == nil {
		err = first.cli(ctx, append([]string{"log", "recover", "--dry-run"}, options...)...)
	}
	switch {
	case err == nil:
		return nil
	case resumes:
		return fmt.Errorf("the database %s shows that this undo has been run before, and it cannot continue: %w", kept, err)
	}
	// Nothing has written to the new database.
	_, failed := first.sql(context.WithoutCancel(ctx), "DROP DATABASE IF EXISTS app", "ALTER DATABASE "+kept+" RENAME TO app")
	if failed != nil {
		return errors.Join(err, fmt.Errorf("rename the database %s back to app: %w", kept, failed))
	}
	return fmt.Errorf("the undo is not possible, and nothing was changed: %w", err)
}

func (u *undoing) startProgram(ctx context.Context) error {
	u.step("starting the program")
	for i := range u.Servers {
		e := u.on(i, currentTag)
		if err := errors.Join(e.startApp(ctx), e.start(ctx, "backup")); err != nil {
			return err
		}
	}
	return nil
}

// sql runs statements in the stack's PostgreSQL, each in a transaction of its own, and returns their output.
func (e engine) sql(ctx context.Context, statements ...string) (string, error) {
	args := []string{"exec", "-T", "postgres", "psql", "--username=app", "--dbname=postgres", "-At", "--set=ON_ERROR_STOP=1"}
	for _, statement := range statements {
		args = append(args, "--command="+statement)
	}
	var out bytes.Buffer
	err := e.writing(&out).compose(ctx, args...)
	return out.String(), err
}

func (e engine) databases(ctx context.Context) ([]string, error) {
	out, err := e.sql(ctx, "SELECT datname FROM pg_database")
	if err != nil {
		return nil, fmt.Errorf("list the databases: %w", err)
	}
	return strings.Fields(out), nil
}
