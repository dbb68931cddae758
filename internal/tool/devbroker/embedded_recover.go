package devbroker

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// recoverEmbedded repairs the data directory of a killed broker before kfake loads it. kfake ignores a
// torn tail in its group and producer logs, but appends after it, so later entries would be lost on the
// next start. This function truncates the torn tails of those logs and of the partitions' segments.
//
// It depends on the file formats of the kfake version pinned in go.mod.
func recoverEmbedded(dir string) error {
	for _, name := range []string{"groups.log", "pids.log"} {
		if err := truncateInvalid(filepath.Join(dir, name), validLog); err != nil {
			return err
		}
	}
	segments, err := filepath.Glob(filepath.Join(dir, "partitions", "*", "*.dat"))
	if err != nil {
		return err
	}
	for _, path := range segments {
		if err := truncateSegment(path); err != nil {
			return err
		}
	}
	return recoverSequences(dir)
}

// truncateSegment truncates a segment and its index to the batches that are complete in both. Any
// other batch was not acknowledged, and would shift the index entries of all later batches.
func truncateSegment(path string) error {
	index := strings.TrimSuffix(path, ".dat") + ".idx"
	entries, kept := 0, 0
	if info, err := os.Stat(index); err == nil {
		entries = int(info.Size() / indexEntry)
	} else if !errors.Is(err, os.ErrNotExist) {
		return err
	}
	err := truncateInvalid(path, func(raw []byte) (size int) {
		for b := range batches(raw) {
			if kept == entries {
				break
			}
			kept, size = kept+1, size+lengthEnd+int(b.Length)
		}
		return size
	})
	if err != nil {
		return err
	}
	return truncateInvalid(index, func([]byte) int { return kept * indexEntry })
}

// sequences describes a producer's last five batches in a partition, in kfake's file format.
type sequences struct {
	Producer  int64       `json:"pid"`
	Topic     string      `json:"topic"`
	Partition int         `json:"partition"`
	Epoch     int16       `json:"epoch"`
	Ring      [5]sequence `json:"entries"`
	Count     int         `json:"count"`
	At        int         `json:"at"`
	Seen      bool        `json:"seen"`
	Next      int32       `json:"next_seq"`
}

type sequence struct {
	First  int32 `json:"first_seq"`
	Next   int32 `json:"next_seq"`
	Offset int64 `json:"offset"`
}

// recoverSequences rebuilds the state of each idempotent producer from the partitions. kfake saves
// that state only on a clean shutdown, so after a kill it would append a retried batch twice.
func recoverSequences(dir string) error {
	segments, err := filepath.Glob(filepath.Join(dir, "partitions", "*-*", "*.dat"))
	if err != nil {
		return err
	}
	// Segment names are offsets without leading zeros, so shorter names come first.
	slices.SortStableFunc(segments, func(a, b string) int { return len(a) - len(b) })
	type key struct {
		partitionDir string
		producer     int64
	}
	all := map[key]sequences{}
	for _, path := range segments {
		partitionDir := filepath.Base(filepath.Dir(path))
		dash := strings.LastIndexByte(partitionDir, '-')
		partition, err := strconv.Atoi(partitionDir[dash+1:])
		if err != nil {
			return fmt.Errorf("%s is not in a partition directory: %w", path, err)
		}
		raw, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		for b := range batches(raw) {
			const transactional = 0x10 // kfake aborts open transactions, and their producers restart
			if b.ProducerID < 0 || b.Attributes&transactional != 0 {
				continue
			}
			s := all[key{partitionDir, b.ProducerID}]
			if !s.Seen || s.Epoch != b.ProducerEpoch {
				s = sequences{Producer: b.ProducerID, Topic: partitionDir[:dash], Partition: partition, Epoch: b.ProducerEpoch, Seen: true}
			}
			s.Next = int32((int64(b.FirstSequence) + int64(b.NumRecords)) % math.MaxInt32)
			s.Ring[s.At] = sequence{b.FirstSequence, s.Next, b.FirstOffset}
			s.At, s.Count = (s.At+1)%len(s.Ring), min(s.Count+1, len(s.Ring))
			all[key{partitionDir, b.ProducerID}] = s
		}
	}
	raw, err := json.Marshal(map[string]any{"version": 1, "windows": slices.Collect(maps.Values(all))})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "seq_windows.json"), raw, 0o600)
}

// lengthEnd and crcEnd are the byte offsets at which the length and CRC fields of a record batch end.
// Each field is computed over the bytes that follow it.
const lengthEnd, crcEnd = 12, 21

// batches iterates over the record batches of a segment, stopping at the first torn one.
func batches(raw []byte) iter.Seq[*kmsg.RecordBatch] {
	table := crc32.MakeTable(crc32.Castagnoli)
	return func(yield func(*kmsg.RecordBatch) bool) {
		for b := new(kmsg.RecordBatch); b.ReadFrom(raw) == nil; raw = raw[lengthEnd+b.Length:] {
			if b.Length < crcEnd || crc32.Checksum(raw[crcEnd:lengthEnd+b.Length], table) != uint32(b.CRC) || !yield(b) {
				return
			}
		}
	}
}

// indexEntry is the size of an index entry in bytes.
const indexEntry = 15

// truncateInvalid truncates a file to its valid prefix, whose length the callback computes. It
// ignores a missing file.
func truncateInvalid(path string, valid func([]byte) int) error {
	raw, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if n := valid(raw); n < len(raw) {
		return os.Truncate(path, int64(n))
	}
	return nil
}

// validLog returns the length of the prefix of raw that consists of complete entries. An entry has
// a length, a CRC, a version and the content.
func validLog(raw []byte) int {
	table := crc32.MakeTable(crc32.Castagnoli)
	valid := 0
	for rest := raw; len(rest) >= 10; rest = raw[valid:] {
		end := 8 + int64(binary.LittleEndian.Uint32(rest))
		if end < 10 || end > int64(len(rest)) || crc32.Checksum(rest[8:end], table) != binary.LittleEndian.Uint32(rest[4:]) {
			break
		}
		valid += int(end)
	}
	return valid
}
