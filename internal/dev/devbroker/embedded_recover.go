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

// recoverEmbedded mends a data folder whose broker was killed, before kfake reads it.
// kfake passes over the torn end of a log, but appends behind it, and finds nothing of
// that again. So torn ends are cut off. It does that itself for the records of
// partitions, whose indexes have entries of one size.
//
// It knows the files of the version of kfake that go.mod pins.
func recoverEmbedded(dir string) error {
	for _, name := range []string{"groups.log", "pids.log"} {
		if err := cut(filepath.Join(dir, name), validLog); err != nil {
			return err
		}
	}
	indexes, err := filepath.Glob(filepath.Join(dir, "partitions", "*", "*.idx"))
	if err != nil {
		return err
	}
	for _, path := range indexes {
		if err := cut(path, func(raw []byte) int { return len(raw) - len(raw)%indexEntry }); err != nil {
			return err
		}
	}
	return recoverSequences(dir)
}

// sequences are the last five batches of a producer in a partition, as kfake saves them.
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

// recoverSequences reads from the partitions what each idempotent producer wrote last. kfake saves that only when it
// closes, so after a kill it would append a repeated batch again.
func recoverSequences(dir string) error {
	segments, err := filepath.Glob(filepath.Join(dir, "partitions", "*-*", "*.dat"))
	if err != nil {
		return err
	}
	// Their names are offsets without leading zeros.
	slices.SortStableFunc(segments, func(a, b string) int { return len(a) - len(b) })
	type key struct {
		folder   string
		producer int64
	}
	all := map[key]sequences{}
	for _, path := range segments {
		folder := filepath.Base(filepath.Dir(path))
		dash := strings.LastIndexByte(folder, '-')
		partition, err := strconv.Atoi(folder[dash+1:])
		if err != nil {
			return fmt.Errorf("%s is in no partition: %w", path, err)
		}
		raw, err := os.ReadFile(path) //nolint:gosec // in our folder
		if err != nil {
			return err
		}
		for b := range batches(raw) {
			const transactional = 0x10 // kfake aborts those, and their producers start anew
			if b.ProducerID < 0 || b.Attributes&transactional != 0 {
				continue
			}
			s := all[key{folder, b.ProducerID}]
			if !s.Seen || s.Epoch != b.ProducerEpoch {
				s = sequences{Producer: b.ProducerID, Topic: folder[:dash], Partition: partition, Epoch: b.ProducerEpoch, Seen: true}
			}
			s.Next = int32((int64(b.FirstSequence) + int64(b.NumRecords)) % math.MaxInt32)
			s.Ring[s.At] = sequence{b.FirstSequence, s.Next, b.FirstOffset}
			s.At, s.Count = (s.At+1)%len(s.Ring), min(s.Count+1, len(s.Ring))
			all[key{folder, b.ProducerID}] = s
		}
	}
	raw, err := json.Marshal(map[string]any{"version": 1, "windows": slices.Collect(maps.Values(all))})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "seq_windows.json"), raw, 0o600)
}

// batches returns the record batches of a segment, up to its end or to a torn one.
func batches(raw []byte) iter.Seq[*kmsg.RecordBatch] {
	const lengthEnd, crcEnd = 12, 21 // each counts what follows it
	table := crc32.MakeTable(crc32.Castagnoli)
	return func(yield func(*kmsg.RecordBatch) bool) {
		for b := new(kmsg.RecordBatch); b.ReadFrom(raw) == nil; raw = raw[lengthEnd+b.Length:] {
			if crc32.Checksum(raw[crcEnd:lengthEnd+b.Length], table) != uint32(b.CRC) || !yield(b) {
				return
			}
		}
	}
}

// indexEntry is the size of an entry of an index.
const indexEntry = 15

// cut leaves of a file what is valid, if it exists.
func cut(path string, valid func([]byte) int) error {
	raw, err := os.ReadFile(path) //nolint:gosec // in our folder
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

// validLog returns how much of a log is whole entries: length, CRC, version, content.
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
