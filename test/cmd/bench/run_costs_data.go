package main

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	costsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/costs/proto/costs/v1"
)

// The operations of the "costs" workload that depend on the size of the data.

// buildIndex starts the node, which finds the scores in the database and builds their index.
func (s *costSite) buildIndex(ctx context.Context) error {
	return s.cost(ctx, "a node starts and builds an index: per row", s.data.rows, s.data.rows, func() error {
		if err := s.resize(1); err != nil {
			return err
		}
		s.client = costsv1.NewCostsClient(s.conns[0])
		return poll(ctx, "the index is active", func() (bool, error) {
			_, err := s.client.Ranking(ctx, &costsv1.Range{Count: 1})
			if code := status.Code(err); code == codes.Unavailable || code == codes.FailedPrecondition {
				return false, nil
			}
			return true, err
		})
	})
}

// readInFunction reads the first half of the invoices twice.
func (s *costSite) readInFunction(ctx context.Context) error {
	total := s.times(costInvoices / 2)
	size := 100 * s.scale
	sum := func() error {
		return all(ctx, total/size, 1, func(ctx context.Context, i int) error {
			got, err := s.client.SumInvoices(ctx, &costsv1.Range{First: int64(i * size), Count: int64(size)})
			if err == nil && got.GetValue() != int64(size) {
				err = fmt.Errorf("the sum of %d invoices is %d", size, got.GetValue())
			}
			return err
		})
	}
	return errors.Join(
		s.cost(ctx, "a function reads uncached instances one by one: per read", size, total, sum),
		s.cost(ctx, "the same, cached: per read", size, total, sum))
}

func (s *costSite) runSagas(ctx context.Context) error {
	total := s.times(20_000)
	size := 100 * s.scale
	return s.cost(ctx, "a saga: per step", size, total, func() error {
		return all(ctx, total/size, 4, func(ctx context.Context, _ int) error {
			_, err := s.client.CountEach(ctx, &costsv1.Range{Count: int64(size)})
			return err
		})
	})
}

// readGenerated reads the second half of the invoices, and keys that do not exist.
func (s *costSite) readGenerated(ctx context.Context) (err error) {
	total := s.times(costInvoices / 2)
	invoice := func(ctx context.Context, i int) error {
		_, err := s.client.ReadInvoice(ctx, &costsv1.Key{Id: strconv.Itoa(total + i)})
		return err
	}
	notFound := func(_ any, err error) error {
		if status.Code(err) == codes.NotFound {
			return nil
		}
		return errors.Join(errors.New("a missing key was not reported as such"), err)
	}
	for _, read := range []struct {
		of string
		do func(context.Context, int) error
	}{
		{"an uncached key", invoice},
		{"a cached key", invoice},
		{"a missing key", func(ctx context.Context, i int) error {
			return notFound(s.client.ReadInvoice(ctx, &costsv1.Key{Id: strconv.Itoa(costInvoices + i)}))
		}},
		{"a missing key of a preloaded Concern", func(ctx context.Context, i int) error {
			return notFound(s.client.ReadCounter(ctx, &costsv1.Key{Id: strconv.Itoa(costCounters + i)}))
		}},
	} {
		operation := "callers read " + read.of + ": per read"
		err = errors.Join(err, s.cost(ctx, operation, s.scale, total, func() error { return all(ctx, total, s.scale, read.do) }))
	}
	return err
}

// changeLargeInstance changes each article once, so that the storage worker cannot combine the changes.
func (s *costSite) changeLargeInstance(ctx context.Context) error {
	articles := s.times(300)
	size, rnd := 20_000*s.scale, s.rnd(0)
	random := make([]byte, size*3/4)
	err := all(ctx, articles, 1, func(ctx context.Context, i int) error {
		for j := range random {
			random[j] = byte(rnd.Uint32())
		}
		_, err := s.client.CreateArticle(ctx, &costsv1.Article{Id: strconv.Itoa(i), Body: base64.StdEncoding.EncodeToString(random)})
		return err
	})
	if err = errors.Join(err, s.awaitDatabase(ctx)); err != nil {
		return err
	}
	return s.cost(ctx, "a counter changes in an instance of this many bytes", size, articles, func() error {
		return all(ctx, articles, 4, func(ctx context.Context, i int) error {
			_, err := s.client.ViewArticle(ctx, &costsv1.Key{Id: strconv.Itoa(i)})
			return err
		})
	})
}

// moveInIndex has one caller, because moves in one commit would share the upper pages of the index.
func (s *costSite) moveInIndex(ctx context.Context) error {
	moves := s.times(2000)
	rnd := s.rnd(1)
	return s.cost(ctx, "an entry moves in an index group", s.data.rows, moves, func() error {
		return all(ctx, moves, 1, func(ctx context.Context, _ int) error {
			score := &costsv1.Score{Id: strconv.Itoa(rnd.IntN(s.data.rows)), Points: rnd.Int64N(10 * int64(s.data.rows))}
			_, err := s.client.SetScore(ctx, score)
			return err
		})
	})
}

// loadFile runs "instance load" in this process, so the callers' CPU time is that of the command.
func (s *costSite) loadFile(ctx context.Context) error {
	rows := 10_000 * s.scale
	var csv strings.Builder
	csv.WriteString("id,name,price\n")
	for i := range rows {
		fmt.Fprintf(&csv, "p%d,Product number %d,%d\n", i, i, i%1000)
	}
	platform, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(s.cfg.platform().File)
	csvFile, platformFile := filepath.Join(s.dir, "products.csv"), filepath.Join(s.dir, "platform.json")
	if err = errors.Join(err, os.WriteFile(csvFile, []byte(csv.String()), 0o600), os.WriteFile(platformFile, platform, 0o600)); err != nil {
		return err
	}
	return s.cost(ctx, "`instance load`: per row", rows, rows, func() error {
		command := cli.New(costsApplication())
		command.SetArgs([]string{"instance", "load", costsv1.ProductConcern, csvFile, "--reason", "benchmark", "--file", platformFile})
		command.SetOut(io.Discard)
		return command.ExecuteContext(ctx)
	})
}
