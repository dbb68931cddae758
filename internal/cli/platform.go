package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newPlatform(app node.Application) *cobra.Command {
	cmd := group("platform", "Publish the configuration, pause work, create credentials, read the audit log")
	cmd.AddCommand(newKey(app), newACLs(app), newPlatformReplace(app), newBuildIndex(app), newDeleteIndex(app))
	return cmd
}

// brokersOf loads the platform file according to the flags, and returns it with the Kafka client
// configuration.
func brokersOf(cmd *cobra.Command, app node.Application, file *fileFlags, logs *logFlags) (platformfile.Config, kafka.Config, error) {
	logger, err := logs.logger(cmd.ErrOrStderr())
	if err != nil {
		return platformfile.Config{}, kafka.Config{}, err
	}
	cfg, err := file.load(app)
	if err != nil {
		return cfg, kafka.Config{}, err
	}
	if cfg.GetKafka().GetBootstrap() == "" {
		return cfg, kafka.Config{}, cfg.CheckServers()
	}
	return cfg, node.Stream(cfg, app.Name, logger), nil
}

// versionLines formats a published version for display.
func versionLines(version *rkcyv1.PlatformVersion) []string {
	p := version.GetConfig()
	lines := []string{
		fmt.Sprintf("%s in %s, version %d, published %s by %s", p.GetName(), p.GetEnvironment(), version.GetVersion(),
			time.UnixMilli(version.GetTimeMs()).Format(time.RFC3339), version.GetAuthor()),
		fmt.Sprintf("replicas %d, of which %d in sync", p.GetReplicationFactor(), topology.MinInsyncReplicas(p)),
	}
	if p.GetDevelopment() {
		lines = append(lines, "development platform: \"platform replace\" may delete it")
	}
	for _, c := range p.GetConcerns() {
		lines = append(lines,
			fmt.Sprintf("Concern %-20s %4d partitions, generation %04d; retention: storage %v, dead letters %v",
				c.GetName(), c.GetPartitions(), c.GetGeneration(),
				quantity.RetentionText(c.GetStorageRetentionMs()), quantity.RetentionText(c.GetDeadLetterRetentionMs())))
	}
	for _, l := range p.GetCallers() {
		lines = append(lines, fmt.Sprintf("caller %-21s %s", l.GetCaller(), rollout.CallerLimitText(l)))
	}
	targets := "none"
	if len(p.GetStorageTargets()) > 0 {
		targets = strings.Join(p.GetStorageTargets(), ", ")
	}
	lines = append(lines, "storage targets: "+targets)
	for _, s := range p.GetSchedules() {
		lines = append(lines, fmt.Sprintf("schedule %s: %s at %s in %s", s.GetName(), platformfile.Action(s), s.GetCron(), s.GetTimeZone()))
	}
	for _, s := range p.GetSources() {
		lines = append(lines, fmt.Sprintf("source %s: %s with records of %s", s.GetName(), s.GetMethod(), s.GetTopic()))
	}
	return lines
}

// author returns user@host, for the audit log.
func author() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, err := os.Hostname()
	if err != nil {
		return name
	}
	return name + "@" + host
}

// publish creates the topics and publishes cfg without confirmation, for "run --embedded" and "run
// --update".
func publish(ctx context.Context, log kafka.Config, cfg platformfile.Config) error {
	for {
		update, err := rollout.PrepareUpdate(ctx, log, cfg)
		if err == nil {
			_, err = update.Apply(ctx, author())
		}
		// Another process published concurrently; plan again.
		if txn.CodeOf(err) == errcode.Aborted && !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			continue
		}
		return err
	}
}
