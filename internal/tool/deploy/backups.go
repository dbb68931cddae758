package deploy

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// beforeRelease ends the name of a backup that a deployment has taken before its migrations.
const beforeRelease = "-before-release"

// storedBackup is a backup on a server.
type storedBackup struct {
	// name begins with the time, so that it sorts by age.
	name  string
	taken time.Time
	// image is the ID of the image that took the backup, and replaced is when a release began to replace that version, in
	// RFC 3339. Both are "" unless the backup is from just before that release.
	image, replaced string
}

// shelf is the content of a server's volume of backups. Its times are by the server's clock.
type shelf struct {
	// backups is sorted, with the oldest first.
	backups []storedBackup
	now     time.Time
	// copied is when the newest backup that has left the server was taken.
	copied      time.Time
	usedPercent int
	// restored is true if the server has started from a backup.
	restored bool
}

// newest returns the newest backup, or the zero value.
func (s shelf) newest() storedBackup {
	if len(s.backups) == 0 {
		return storedBackup{}
	}
	return s.backups[len(s.backups)-1]
}

func (e engine) shelf(ctx context.Context) (s shelf, err error) {
	var out bytes.Buffer
	if err := e.writing(&out).script(ctx, "backup.sh", "list"); err != nil {
		return s, fmt.Errorf("list the backups at %s: %w", e.host, err)
	}
	for line := range strings.Lines(out.String()) {
		words := append(strings.Fields(line), "", "", "", "", "") // the last ones are optional
		number, err := strconv.ParseInt(words[1], 10, 64)
		if err != nil {
			return s, fmt.Errorf("list the backups at %s: unexpected line %q", e.host, line)
		}
		switch words[0] {
		case "now":
			s.now = time.Unix(number, 0)
		case "used":
			s.usedPercent = int(number)
		case "copied":
			s.copied = time.Unix(number, 0)
		case "restored":
			s.restored = true
		case "backup":
			s.backups = append(s.backups, storedBackup{taken: time.Unix(number, 0), name: words[2], image: words[3], replaced: words[4]})
		}
	}
	return s, nil
}

// takeBackup takes a backup on the server, and returns its name, which ends with the suffix. The options are those of
// "db backup".
func (e engine) takeBackup(ctx context.Context, suffix string, options ...string) (string, error) {
	var name bytes.Buffer
	if err := e.writing(&name).script(ctx, "backup.sh", append([]string{"take", suffix}, options...)...); err != nil {
		return "", fmt.Errorf("take a backup at %s: %w", e.host, err)
	}
	return strings.TrimSpace(name.String()), nil
}

// backUp takes a backup on every server, and copies that of the first to the bucket. It fetches the backup if there is no
// bucket, or if alwaysFetch is set.
func (s *session) backUp(ctx context.Context, alwaysFetch bool) error {
	s.step("taking a backup")
	var names []string
	for i := range s.Servers {
		name, err := s.on(i, currentTag).noticing(s.stdout).takeBackup(ctx, "", "--wait", "2m")
		if err != nil {
			return err
		}
		names = append(names, name)
	}
	first := s.on(0, currentTag)
	if s.Backups.Bucket == "" || alwaysFetch {
		s.step("fetching it to %s/%s", backupsDir, names[0])
		if err := fetchBackup(ctx, first, names[0]); err != nil {
			return fmt.Errorf("fetch the backup: %w", err)
		}
	}
	if s.Backups.Bucket == "" { // with a bucket, a fetched backup must not hide that the copies fail
		return first.script(ctx, "backup.sh", "copied", names[0])
	}
	s.step("copying it to %s", s.Backups.Bucket)
	if err := first.once(ctx, "bucket", "copy"); err != nil {
		return fmt.Errorf("copy the backup to the bucket: %w", err)
	}
	return expireFetched(time.Now()) // those from before there was a bucket
}
