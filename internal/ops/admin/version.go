package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// versionAPI shows and publishes the versions of the platform's configuration. A version is its own audit record.
type versionAPI struct{ *Config }

// GetPlatform implements adminv1.PlatformServiceServer.
func (s *versionAPI) GetPlatform(ctx context.Context, in *adminv1.GetPlatformRequest) (*rkcyv1.PlatformVersion, error) {
	state, err := s.state(ctx)
	if err != nil || in.GetVersion() == 0 {
		return state.Current, err
	}
	return versionOf(state, in.GetVersion())
}

func versionOf(s *registry.State, number uint64) (*rkcyv1.PlatformVersion, error) {
	if v := s.Version(number); v != nil {
		return v, nil
	}
	return nil, txn.Errorf(errcode.NotFound, "version %d not found; the available versions are %d to %d",
		number, s.Versions[0].GetVersion(), s.Current.GetVersion())
}

// versionEntries returns the published versions, oldest first, each with its differences from the
// previous one.
func versionEntries(s *registry.State) (out []*adminv1.VersionEntry) {
	var previous *rkcyv1.PlatformConfig
	for _, v := range s.Versions {
		e := &adminv1.VersionEntry{Version: v}
		if previous != nil || v.GetVersion() == 1 {
			e.Changes = rollout.Changes(previous, v.GetConfig())
		}
		previous = v.GetConfig()
		out = append(out, e)
	}
	return out
}

// ListVersions implements adminv1.PlatformServiceServer.
func (s *versionAPI) ListVersions(ctx context.Context, in *adminv1.ListVersionsRequest) (*adminv1.ListVersionsResponse, error) {
	state, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	all := versionEntries(state)
	slices.Reverse(all)
	out := &adminv1.ListVersionsResponse{}
	out.Versions, out.NextPageToken, err = page(all, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// callWarningsTimeout keeps a slow or absent database from holding up an update, which does not need it.
const callWarningsTimeout = 10 * time.Second

// UpdatePlatform implements adminv1.PlatformServiceServer.
func (s *versionAPI) UpdatePlatform(ctx context.Context, in *adminv1.UpdatePlatformRequest) (*adminv1.UpdatePlatformResponse, error) {
	cfg, err := s.Read(in.GetFile())
	if err != nil {
		return nil, err
	}
	if p := s.Router.Config(); cfg.GetName() != p.GetName() || cfg.GetEnvironment() != p.GetEnvironment() {
		return nil, txn.Errorf(errcode.InvalidArgument,
			"this edge belongs to platform %s in %s, but the file is for platform %s in %s",
			p.GetName(), p.GetEnvironment(), cfg.GetName(), cfg.GetEnvironment())
	}
	u, err := rollout.PrepareUpdate(ctx, s.Log, cfg)
	if err != nil {
		return nil, err
	}
	out, err := s.publish(ctx, u, in)
	if err != nil || u.Current == nil {
		return out, err
	}
	if !in.GetDryRun() && s.CallWarnings != nil {
		limited, cancel := context.WithTimeout(ctx, callWarningsTimeout)
		defer cancel()
		out.Warnings = append(out.Warnings, s.CallWarnings(limited)...)
	}
	if !in.GetDryRun() || s.CheckRelease == nil {
		return out, nil
	}
	state, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	out.Check = s.CheckRelease(ctx, state)
	return out, nil
}

// ackTimeout is the default time to wait for processes to acknowledge a new version.
const ackTimeout = 10 * time.Second

// publish applies a prepared update and waits for the processes to acknowledge it.
func (s *versionAPI) publish(
	ctx context.Context, u *rollout.Update, in *adminv1.UpdatePlatformRequest,
) (*adminv1.UpdatePlatformResponse, error) {
	if in.ExpectedVersion != nil {
		if err := u.Expect(in.GetExpectedVersion()); err != nil {
			return nil, err
		}
	}
	out := &adminv1.UpdatePlatformResponse{
		Platform: u.Wanted.GetName(), Environment: u.Wanted.GetEnvironment(), Result: "nothing_to_do",
		Version: u.Current.GetVersion(), Warnings: u.Warnings,
	}
	for _, a := range u.Actions {
		action := &adminv1.PlatformAction{Kind: string(a.Kind), Topic: a.Topic.Name, Changes: a.Changes, Text: a.String()}
		switch a.Kind {
		case rollout.ActionCreateTopic, rollout.ActionAddPartitions, rollout.ActionAddZoneJournals:
			action.Partitions, action.Replicas = int32(a.Topic.Partitions), int32(a.Topic.Replication)
		case rollout.ActionAlterTopic:
			action.Settings = a.Topic.Config
		case rollout.ActionAddReplicas, rollout.ActionPublish:
		}
		out.Actions = append(out.Actions, action)
	}
	if len(u.Actions) == 0 {
		return out, nil
	}
	out.Result = "dry_run"
	if in.GetDryRun() {
		return out, nil
	}
	u.Reason = in.GetReason()
	author := s.Author(ctx)
	var v *rkcyv1.PlatformVersion
	var err error
	if len(u.Repartitions()) > 0 && s.Repartition != nil {
		v, out.Repartition, err = s.Repartition(ctx, u, author)
	} else {
		v, err = u.Apply(ctx, author)
	}
	if err != nil {
		return nil, err
	}
	out.Result, out.Version = "published", v.GetVersion()
	out.Warnings = u.Warnings
	timeout := ackTimeout
	if in.AckTimeoutMs != nil {
		timeout = time.Duration(in.GetAckTimeoutMs()) * time.Millisecond
	}
	if timeout <= 0 {
		return out, nil
	}
	report, err := registry.AwaitAcks(ctx, s.Log, topology.NewNames(u.Wanted),
		registry.AckQuery{Version: v.GetVersion(), Timeout: timeout, Author: author})
	if err != nil {
		return nil, fmt.Errorf("version %d is published, but waiting for acknowledgements failed: %w", v.GetVersion(), err)
	}
	out.Acknowledged = healthcheck.Members(report.Acknowledged, nil, nil)
	out.Missing = healthcheck.Members(report.Missing, nil, nil)
	out.Fenced = healthcheck.Members(report.Fenced, nil, nil)
	return out, nil
}
