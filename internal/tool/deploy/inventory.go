package deploy

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

// Labels of containers. They inherit those of their images.
const (
	commitLabel  = "org.opencontainers.image.revision"
	networkLabel = "rkcy.network"
	serviceLabel = "com.docker.compose.service"
	oneOffLabel  = "com.docker.compose.oneoff"
)

// container is the part of the output of "docker inspect" that we need. The zero value stands for no container.
type container struct {
	ID           string
	Image        string
	RestartCount int
	Config       struct{ Labels map[string]string }
	State        struct {
		Status   string
		ExitCode int
		Health   struct{ Status string }
	}
}

func (c container) exists() bool    { return c.ID != "" }
func (c container) isRunning() bool { return c.State.Status == "running" }

// commit returns the commit from which the image was built.
func (c container) commit() string { return cmp.Or(c.Config.Labels[commitLabel], unknownCommit) }

// inventory is what a server has of a project.
type inventory struct {
	// containers has the container of each service, even if it is stopped.
	containers map[string]container
	// images has the ID of the image with each tag.
	images map[string]string
}

// inventories asks each server what it has.
func (s *session) inventories(ctx context.Context) (all []inventory, err error) {
	for i := range s.Servers {
		e := s.on(i, currentTag)
		var has inventory
		has.containers, err = e.containers(ctx)
		if err == nil {
			has.images, err = e.images(ctx, s.name)
		}
		if err != nil {
			return nil, fmt.Errorf("ask the Docker engine at %s, which %s names, for its containers: %w", e.host, settingsFile, err)
		}
		all = append(all, has)
	}
	return all, nil
}

// containers returns the project's containers by service.
func (e engine) containers(ctx context.Context) (map[string]container, error) {
	var ids bytes.Buffer
	if err := e.writing(&ids).compose(ctx, "ps", "--all", "--quiet"); err != nil {
		return nil, err
	}
	return e.inspect(ctx, strings.Fields(ids.String())...)
}

// inspect returns the containers with the given IDs by service, except for those that run a single command.
func (e engine) inspect(ctx context.Context, ids ...string) (map[string]container, error) {
	byService := map[string]container{}
	if len(ids) == 0 {
		return byService, nil
	}
	var out bytes.Buffer
	failed := e.writing(&out).docker(ctx, append([]string{"inspect"}, ids...)...)
	var found []container
	// The command also fails if somebody else's single command has just ended, but it still prints the other containers.
	if err := json.Unmarshal(out.Bytes(), &found); len(found) == 0 {
		return byService, cmp.Or(failed, err)
	}
	for _, c := range found {
		if c.Config.Labels[oneOffLabel] != "True" {
			byService[c.Config.Labels[serviceLabel]] = c
		}
	}
	return byService, nil
}

// images returns the IDs of the images with the given name, by tag.
func (e engine) images(ctx context.Context, name string) (map[string]string, error) {
	var out bytes.Buffer
	err := e.writing(&out).docker(ctx, "image", "ls", "--no-trunc", "--format", "{{.Tag}} {{.ID}}", "--filter", "reference="+name)
	byTag := map[string]string{}
	for line := range strings.Lines(out.String()) {
		tag, id, _ := strings.Cut(strings.TrimSpace(line), " ")
		byTag[tag] = bareID(id)
	}
	return byTag, err
}

// bareID returns the ID of an image without its algorithm, which only some commands print.
func bareID(id string) string { return strings.TrimPrefix(id, "sha256:") }

// commitOf returns the commit from which an image was built.
func (e engine) commitOf(ctx context.Context, image string) (string, error) {
	var out bytes.Buffer
	if err := e.writing(&out).docker(ctx, "image", "inspect", image); err != nil {
		return "", err
	}
	var found [1]container // an image has its labels in the same place
	err := json.Unmarshal(out.Bytes(), &found)
	return found[0].commit(), err
}
