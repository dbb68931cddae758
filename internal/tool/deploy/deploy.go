package deploy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// deployment is one run of "rkcy deploy". Its steps are:
//
//  1. build the image, and upload the secrets;
//  2. start the brokers and the database, or leave them running;
//  3. check the new version against the platform, which changes nothing;
//  4. migrate the database and publish the configuration, both of which the previous version tolerates;
//  5. replace the program on one server after another;
//  6. start the proxy, and take a backup.
//
// The previous version runs until step 5, and runs again if that fails. Every step can be repeated, so the remedy for an
// interruption is another run.
type deployment struct {
	*project

	// restore is the directory of a backup to start from, or "".
	restore        string
	stdout, stderr io.Writer

	// upgrades tells for each server whether it has a previous version.
	upgrades []bool
}

func (d *deployment) run(ctx context.Context) error {
	if err := d.inspect(ctx); err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{d.build, d.startServers, d.check, d.publish} {
		if err := step(ctx); err != nil {
			if d.isUpgrade() {
				return fmt.Errorf("%w\nthe previous version was not replaced", err)
			}
			return err
		}
	}
	if err := d.replace(ctx); err != nil {
		return err
	}
	if err := d.finish(ctx); err != nil {
		return fmt.Errorf("the new version is running, but: %w", err)
	}
	d.printf("deployed https://%s", d.Domain)
	return nil
}

func (d *deployment) isUpgrade() bool { return slices.Contains(d.upgrades, true) }

// on returns the engine of the server with the given index, whose compose commands use the image with the given tag.
func (d *deployment) on(index int, tag string) engine {
	return d.engineOf(index, tag, d.stdout, d.stderr)
}

func (d *deployment) printf(format string, args ...any) {
	_, _ = fmt.Fprintf(d.stdout, "== "+format+"\n", args...)
}

// inspect finds out what the servers have, and refuses a deployment that does not fit it.
func (d *deployment) inspect(ctx context.Context) error {
	for i := range d.Servers {
		e := d.on(i, currentTag)
		container, err := e.appContainer(ctx)
		if err != nil {
			return fmt.Errorf("ask the Docker engine at %s for its containers: %w; see %s", e.host, err, settingsFile)
		}
		d.upgrades = append(d.upgrades, container != "")
	}
	if len(d.Servers) > 1 && !d.isUpgrade() {
		return fmt.Errorf("no server has the program; if they are all new, deploy with only the first server in %s, whose broker "+
			`the others then join; if you have removed the containers, run "rkcy compose --server N up --detach" for each`, settingsFile)
	}
	if d.restore == "" {
		return nil
	}
	if d.isUpgrade() {
		return errors.New(`--restore needs a new server, and this one has been deployed to; ` +
			`"rkcy compose down --volumes" deletes all that it has, including its backups`)
	}
	if _, err := os.Stat(filepath.Join(d.restore, "manifest.json")); err != nil {
		return fmt.Errorf("--restore: %s is not the directory of one backup: %w", d.restore, err)
	}
	return nil
}

func (d *deployment) build(ctx context.Context) error {
	created, err := d.createSecrets()
	if err != nil {
		return fmt.Errorf("create the secrets: %w", err)
	}
	if len(created) > 0 {
		d.printf("created %s; keep a copy of %s/ and %s in a safe place", strings.Join(created, ", "), secretsDir, adminKeyFile)
	}
	for i := range d.Servers {
		e := d.on(i, nextTag)
		d.printf("building the image at %s", e.host)
		if err := buildImage(ctx, e, d.image(nextTag)); err != nil {
			return fmt.Errorf("build the image: %w", err)
		}
		if !d.upgrades[i] { // "rkcy compose" needs an image to look into a first deployment that fails
			if err := d.promote(ctx, i); err != nil {
				return err
			}
		}
		if err := upload(ctx, e, secretsDir, installSecrets); err != nil {
			return fmt.Errorf("upload the secrets to %s: %w", e.host, err)
		}
	}
	return nil
}

// promote makes the new version the one to which a later deployment falls back.
func (d *deployment) promote(ctx context.Context, index int) error {
	if err := d.on(index, nextTag).docker(ctx, "tag", d.image(nextTag), d.image(currentTag)); err != nil {
		return fmt.Errorf("tag the image: %w", err)
	}
	return nil
}

func (d *deployment) startServers(ctx context.Context) error {
	d.printf("starting Kafka and PostgreSQL, unless they are running")
	for i := range d.Servers {
		services := []string{"kafka"}
		if i == 0 {
			services = append(services, "postgres")
		}
		e := d.on(i, nextTag)
		if e.up(ctx, services...) != nil {
			return notStarted(ctx, e, services...)
		}
		// On its first start, PostgreSQL's image edits configuration files without syncing them. After a power loss, they
		// could be corrupt.
		if err := e.shell(ctx, "sync -f /secrets", nil); err != nil {
			return fmt.Errorf("sync the volumes: %w", err)
		}
	}
	if d.restore == "" {
		return nil
	}
	d.printf("restoring %s", d.restore)
	const copied = "/backups/restored"
	e := d.on(0, nextTag)
	if err := upload(ctx, e, d.restore, fmt.Sprintf("rm -rf %[1]s && mkdir %[1]s && tar -x -m -C %[1]s", copied)); err != nil {
		return fmt.Errorf("upload the backup: %w", err)
	}
	if err := e.cli(ctx, "log", "recover", "--backup", copied, "--yes", "--reason", "rkcy deploy --restore"); err != nil {
		return fmt.Errorf("restore the backup: %w", err)
	}
	// The database now belongs to a new log, so a second restore would be refused.
	d.printf("the backup is restored; if a later step fails, deploy again without --restore")
	return nil
}

// notStarted prints the last lines that the services have logged, and returns the error for their failure.
func notStarted(ctx context.Context, e engine, services ...string) error {
	_ = e.compose(ctx, append([]string{"logs", "--tail", "20"}, services...)...) // the error below says enough
	return fmt.Errorf("%s did not start at %s", strings.Join(services, " or "), e.host)
}

func (d *deployment) check(ctx context.Context) error {
	d.printf("checking the new version")
	e := d.on(0, nextTag)
	if err := e.compose(ctx, "run", "--rm", "-T", "--no-deps", "caddy", "adapt"); err != nil {
		return fmt.Errorf("check the configuration of Caddy: %w", err)
	}
	if !d.isUpgrade() { // there is nothing to conflict with
		return nil
	}
	if err := e.cli(ctx, "platform", "update", "--dry-run"); err != nil {
		return fmt.Errorf("platform update --dry-run: %w", err)
	}
	return nil
}

func (d *deployment) publish(ctx context.Context) error {
	d.printf("migrating the database, and publishing the configuration")
	e := d.on(0, nextTag)
	if err := e.cli(ctx, "db", "migrate"); err != nil {
		return fmt.Errorf("db migrate: %w", err)
	}
	if err := e.cli(ctx, "platform", "update", "--reason", "rkcy deploy"); err != nil {
		return fmt.Errorf("platform update: %w", err)
	}
	return nil
}

// replace starts the new version on each server. If it fails on one, all go back to the previous version.
func (d *deployment) replace(ctx context.Context) error {
	for i := range d.Servers {
		e := d.on(i, nextTag)
		d.printf("starting the new version at %s", e.host)
		if e.startApp(ctx) != nil {
			ctx := context.WithoutCancel(ctx) // an interrupt must not leave a server without its program
			return errors.Join(notStarted(ctx, e, "app"), d.rollBack(ctx, i))
		}
	}
	for i := range d.Servers {
		if err := d.promote(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

// rollBack returns the servers up to the given index to what they had before.
func (d *deployment) rollBack(ctx context.Context, last int) error {
	for i := last; i >= 0; i-- {
		e := d.on(i, currentTag)
		if !d.upgrades[i] {
			if err := e.compose(ctx, "rm", "--force", "--stop", "app"); err != nil {
				return fmt.Errorf("remove the new version at %s: %w", e.host, err)
			}
			continue
		}
		if e.startApp(ctx) != nil {
			return fmt.Errorf("the previous version is down too: %w", notStarted(ctx, e, "app"))
		}
		d.printf("the previous version is running again at %s", e.host)
	}
	return nil
}

func (d *deployment) finish(ctx context.Context) error {
	e := d.on(0, currentTag)
	if e.up(ctx, "caddy") != nil {
		return notStarted(ctx, e, "caddy")
	}
	if e.compose(ctx, "up", "--detach", "--no-deps", "backup") != nil { // it is not healthy before its first backup
		return notStarted(ctx, e, "backup")
	}
	// An older backup lacks what the migrations have done to the rows, or belongs to the previous log.
	if d.isUpgrade() || d.restore != "" {
		d.printf("taking a backup")
		if err := e.compose(ctx, "run", "--rm", "-T", "--no-deps", "backup", "now"); err != nil {
			return fmt.Errorf("the backup failed: %w", err)
		}
	}
	for i := range d.Servers {
		quiet := d.on(i, currentTag)
		quiet.stdout = io.Discard
		if err := quiet.docker(ctx, "image", "prune", "--force", "--filter", "label=rkcy.project="+d.name); err != nil {
			return fmt.Errorf("remove the old images: %w", err)
		}
		// Each build also leaves its sources, node_modules and program in the build cache, which not every engine limits.
		if err := quiet.docker(ctx, "builder", "prune", "--force", "--filter", "until=24h"); err != nil {
			return fmt.Errorf("trim the build cache: %w", err)
		}
	}
	// A problem need not be this version's, and some pass by themselves, such as replicas that are still being copied.
	if e.cli(ctx, "status") != nil {
		d.printf(`the status has problems; if "make status" still shows them in a few minutes, follow its remedies`)
	}
	return nil
}
