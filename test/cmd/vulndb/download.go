package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"
)

// downloaded is the output of "go mod download -json".
type downloaded struct {
	Version, Dir, Info, Sum, Error string
}

// download ensures that a module version is in the module cache.
func download(module, version string) (*downloaded, error) {
	cmd := exec.Command("go", "mod", "download", "-json", module+"@"+version)
	cmd.Dir = os.TempDir() // outside any module
	cmd.Env = append(os.Environ(), "GOWORK=off", "GOFLAGS=-mod=mod")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	d := &downloaded{}
	if len(out) > 0 {
		if err := json.Unmarshal(out, d); err != nil {
			return nil, fmt.Errorf("go mod download: %w", err)
		}
	}
	if d.Error != "" {
		return nil, errors.New(d.Error)
	}
	if err != nil {
		return nil, fmt.Errorf("go mod download: %w\n%s", err, stderr.String())
	}
	return d, nil
}

// time returns the version's timestamp.
func (d *downloaded) time() (time.Time, error) {
	raw, err := os.ReadFile(d.Info)
	if err != nil {
		return time.Time{}, err
	}
	var info struct{ Time time.Time }
	if err := json.Unmarshal(raw, &info); err != nil {
		return time.Time{}, fmt.Errorf("%s: %w", d.Info, err)
	}
	return info.Time, nil
}
