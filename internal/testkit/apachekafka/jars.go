package apachekafka

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The oldest and newest supported versions of Apache Kafka. To add a version, let Maven copy the
// jars as downloadJars does, and write their sha256sum to kafkajars/VERSION.sha256.
const (
	Oldest = "3.6.2"
	Newest = "4.4.0"
)

// EnvVersion is the environment variable with the version of Apache Kafka to start.
const EnvVersion = "RKCY_TEST_KAFKA_VERSION"

// kafkaVersion returns version, or the default version if it is empty.
func kafkaVersion(version string) string {
	return cmp.Or(version, os.Getenv(EnvVersion), Newest)
}

// mavenCopy is the Maven goal that downloads the jars. Its version is pinned too.
const mavenCopy = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"

//go:embed kafkajars/pom.xml
var kafkaPOM []byte

//go:embed kafkajars/*.sha256
var kafkaSums embed.FS

// sums maps file names to their SHA-256 in hex.
type sums map[string]string

// parseSums parses the output of sha256sum.
func parseSums(text []byte) (sums, error) {
	out := sums{}
	lines := bufio.NewScanner(bytes.NewReader(text))
	for lines.Scan() {
		sum, name, ok := strings.Cut(lines.Text(), "  ")
		if raw, err := hex.DecodeString(sum); !ok || err != nil || len(raw) != sha256.Size || name != filepath.Base(name) {
			return nil, fmt.Errorf("line %q is not <sha256>  <file name>", lines.Text())
		}
		out[name] = sum
	}
	return out, lines.Err()
}

// verify returns an error unless dir contains exactly the listed files, with matching checksums.
func (s sums) verify(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var errs []error
	seen := map[string]bool{}
	for _, e := range entries {
		want, ok := s[e.Name()]
		if !ok {
			errs = append(errs, fmt.Errorf("%s is not on the list of expected jars", e.Name()))
			continue
		}
		seen[e.Name()] = true
		got, err := fileSum(filepath.Join(dir, e.Name()))
		if err != nil {
			errs = append(errs, err)
		} else if got != want {
			errs = append(errs, fmt.Errorf("%s has SHA-256 %s, want %s", e.Name(), got, want))
		}
	}
	for name := range s {
		if !seen[name] {
			errs = append(errs, fmt.Errorf("the expected jar %s is missing", name))
		}
	}
	return errors.Join(errs...)
}

func fileSum(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return "", err
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}

// Jars returns the paths of the verified jars in the user's cache directory, downloading them
// with Maven if necessary. Several processes may call it at once: each downloads into a separate
// temporary directory, and the first rename wins. The version has the same default as
// [Config.Version].
func Jars(ctx context.Context, version string, logger *slog.Logger) ([]string, error) {
	version = kafkaVersion(version)
	text, err := kafkaSums.ReadFile("kafkajars/" + version + ".sha256")
	if err != nil {
		return nil, fmt.Errorf("kafka: the jars of version %q have no recorded checksums; set %s to %s or %s",
			version, EnvVersion, Oldest, Newest)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, fmt.Errorf("kafka: find the cache directory: %w", err)
	}
	want, err := parseSums(text)
	if err != nil {
		return nil, fmt.Errorf("kafka: parse checksums: %w", err)
	}
	dir := filepath.Join(cache, "rocketcycle", "kafka-"+version)
	if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) {
		logger.Info("downloading Apache Kafka", "version", version, "to", dir)
		if err := downloadJars(ctx, version, dir, want); err != nil {
			return nil, err
		}
	}
	if err := want.verify(dir); err != nil {
		return nil, fmt.Errorf("kafka: the jars in %s are not the expected ones; delete that directory to download them again: %w",
			dir, err)
	}
	jars := make([]string, 0, len(want))
	for name := range want {
		jars = append(jars, filepath.Join(dir, name))
	}
	slices.Sort(jars)
	return jars, nil
}

func downloadJars(ctx context.Context, version, dir string, want sums) error {
	mvn, err := exec.LookPath("mvn")
	if err != nil {
		return fmt.Errorf("kafka: Maven, which downloads the jars, is not installed (Debian: apt-get install maven): %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o750); err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	tmp, err := os.MkdirTemp(filepath.Dir(dir), ".download-")
	if err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	defer func() { _ = os.RemoveAll(tmp) }()
	pom, jars := filepath.Join(tmp, "pom.xml"), filepath.Join(tmp, "jars")
	if err := os.WriteFile(pom, kafkaPOM, 0o600); err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	cmd := exec.CommandContext(ctx, mvn, "-q", "-B", "-f", pom, mavenCopy, "-Dkafka.version="+version,
		"-DincludeScope=runtime", "-DoutputDirectory="+jars)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("kafka: download with Maven: %w\n%s", errors.Join(ctx.Err(), err), tail(out, 20))
	}
	if err := want.verify(jars); err != nil {
		return fmt.Errorf("kafka: the downloaded jars are not the expected ones: %w", err)
	}
	if err := os.Rename(jars, dir); err != nil {
		if _, statErr := os.Stat(dir); statErr != nil {
			return fmt.Errorf("kafka: %w", err)
		}
	}
	return nil
}

// minJava is the oldest Java version that can run the broker.
const minJava = 17

// findJava returns the path of the java command in JAVA_HOME or, if that is unset, in PATH.
func findJava(ctx context.Context) (string, error) {
	const help = "Apache Kafka needs Java 17 or later (Debian: apt-get install openjdk-17-jre-headless)"
	java := "java"
	if home := os.Getenv("JAVA_HOME"); home != "" {
		java = filepath.Join(home, "bin", "java")
	}
	path, err := exec.LookPath(java)
	if err != nil {
		return "", fmt.Errorf("kafka: %s: %w", help, err)
	}
	out, err := exec.CommandContext(ctx, path, "-version").CombinedOutput() //nolint:gosec // runs the user's own Java installation
	if err != nil {
		return "", fmt.Errorf("kafka: %s -version: %w\n%s", path, err, tail(out, 5))
	}
	major, err := javaMajor(string(out))
	if err != nil {
		return "", fmt.Errorf("kafka: %s: %w", path, err)
	}
	if major < minJava {
		return "", fmt.Errorf("kafka: %s is version %d; %s", path, major, help)
	}
	return path, nil
}

var javaVersion = regexp.MustCompile(`version "(?:1\.)?(\d+)`)

// javaMajor returns the major version in the output of java -version.
func javaMajor(out string) (int, error) {
	m := javaVersion.FindStringSubmatch(out)
	if m == nil {
		return 0, fmt.Errorf("cannot find the Java version in the output %q", tail([]byte(out), 2))
	}
	return strconv.Atoi(m[1])
}

// tail returns the last n lines.
func tail(out []byte, n int) string {
	lines := strings.Split(strings.TrimRight(string(out), "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
