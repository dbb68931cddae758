package devbroker

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/durable"
)

// When kfake deletes all records of a partition, it removes all its segments, and would begin at
// offset 0 again after a restart. To the platform, that looks like a loss of records. This file keeps
// the end offset in the partition's snapshot, and makes kfake load it. It depends on the file formats
// of the kfake version pinned in go.mod.

// snapshotFile is the name of a partition's snapshot, which kfake writes on a clean shutdown.
const snapshotFile = "snapshot.json"

// saveEndOffsets installs a hook that writes a partition's snapshot file just before a DeleteRecords request
// empties the partition, so that its end offset survives even if the broker is killed.
func saveEndOffsets(cluster *kfake.Cluster, dir string) {
	cluster.ControlKey(int16(kmsg.DeleteRecords), func(r kmsg.Request) (kmsg.Response, error, bool) {
		request, ok := r.(*kmsg.DeleteRecordsRequest)
		if !ok {
			return nil, nil, false
		}
		for _, t := range request.Topics {
			for _, p := range t.Partitions {
				at := cluster.PartitionInfo(t.Topic, p.Partition)
				if at == nil || at.LogStartOffset == at.HighWatermark || p.Offset != -1 && p.Offset != at.HighWatermark {
					continue
				}
				partitionDir := filepath.Join(dir, "partitions", fmt.Sprintf("%s-%d", url.PathEscape(t.Topic), p.Partition))
				if err := writeEmptySnapshot(partitionDir, at.HighWatermark); err != nil {
					cluster.KeepControl()
					return nil, err, true // closes the connection, and deletes nothing
				}
			}
		}
		return nil, nil, false
	})
}

// writeEmptySnapshot writes the snapshot of a partition whose only segment is empty and begins at
// the given offset. kfake ignores a snapshot that does not match the segments.
func writeEmptySnapshot(partitionDir string, end int64) error {
	raw, err := json.Marshal(map[string]any{
		"version": 1, "high_watermark": end, "last_stable_offset": end, "log_start_offset": end,
		"segments": []map[string]int64{{"base_offset": end, "size": 0}},
	})
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(partitionDir, snapshotFile), raw)
}

// restoreEndOffsets gives each partition without records an empty segment at its end offset.
func restoreEndOffsets(dir string) error {
	snapshots, err := filepath.Glob(filepath.Join(dir, "partitions", "*", snapshotFile))
	if err != nil {
		return err
	}
	for _, path := range snapshots {
		if err := restoreEndOffset(filepath.Dir(path)); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	return nil
}

func restoreEndOffset(partitionDir string) error {
	segments, err := filepath.Glob(filepath.Join(partitionDir, "*.dat"))
	if err != nil || slices.ContainsFunc(segments, func(path string) bool {
		info, err := os.Stat(path)
		return err != nil || info.Size() > 0
	}) {
		return err
	}
	raw, err := os.ReadFile(filepath.Join(partitionDir, snapshotFile))
	if err != nil {
		return err
	}
	var snapshot struct {
		End int64 `json:"high_watermark"`
	}
	if err := json.Unmarshal(raw, &snapshot); err != nil || snapshot.End == 0 {
		return err
	}
	for _, path := range segments {
		if err := os.Remove(path); err != nil {
			return err
		}
	}
	if err := durable.WriteFile(filepath.Join(partitionDir, fmt.Sprintf("%d.dat", snapshot.End)), nil); err != nil {
		return err
	}
	return writeEmptySnapshot(partitionDir, snapshot.End)
}
