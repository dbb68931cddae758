package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
)

// Commands returns the commands "load", "drive" and "check".
func Commands() []*cobra.Command { return []*cobra.Command{newLoad(), newDrive(), newCheck()} }

// newCommand returns a command that calls run with a client of the edge.
func newCommand(name, help string, run func(*cobra.Command, pb.TpccClient) error) *cobra.Command {
	cmd := &cobra.Command{Use: name, Short: help, Args: cobra.NoArgs}
	edge := cmd.Flags().String("edge", "",
		`gRPC address of the edge (default: $TPCC_EDGE, else the edge of a "run --embedded" in this directory, else `+
			cli.DefaultGRPCAddr+")")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		local, _ := cli.LocalRun("tpcc")
		addr := cmp.Or(*edge, os.Getenv("TPCC_EDGE"), local.GRPC, cli.DefaultGRPCAddr)
		// The client repeats a request with the same idempotency key, so a run outlasts a quick restart of the platform.
		conn, err := client.New(client.Config{
			Addrs: []string{addr}, APIKey: local.KeyFor(addr), Timeout: 2 * time.Minute, Attempts: 12,
		})
		if err != nil {
			return &platform.ExitError{Code: platform.ExitUsage, Err: err}
		}
		defer conn.Close()
		return run(cmd, pb.NewTpccClient(conn))
	}
	return cmd
}

func newLoad() *cobra.Command {
	scale := &pb.Scale{}
	cmd := newCommand("load", "Create the initial TPC-C data", func(cmd *cobra.Command, c pb.TpccClient) error {
		if min(scale.GetWarehouses(), scale.GetItems(), scale.GetCustomers()) < 1 {
			return &platform.ExitError{
				Code: platform.ExitUsage, Err: errors.New("--warehouses, --items and --customers must be at least 1"),
			}
		}
		start := time.Now()
		if err := Load(cmd.Context(), c, scale); err != nil {
			return err
		}
		_, err := fmt.Fprintf(cmd.OutOrStdout(), "Loaded %d warehouse(s) in %v.\n",
			scale.GetWarehouses(), time.Since(start).Round(100*time.Millisecond))
		return err
	})
	cmd.Flags().Int32Var(&scale.Warehouses, "warehouses", 1, "number of warehouses")
	cmd.Flags().Int32Var(&scale.Items, "items", 100_000, "number of items")
	cmd.Flags().Int32Var(&scale.Customers, "customers", 3000, "number of customers per district")
	return cmd
}

func newDrive() *cobra.Command {
	var terminals int
	var duration time.Duration
	cmd := newCommand("drive", "Run the standard TPC-C mix and report the rate", func(cmd *cobra.Command, c pb.TpccClient) error {
		if terminals < 1 || duration <= 0 {
			return &platform.ExitError{Code: platform.ExitUsage, Err: errors.New("--terminals and --duration must be positive")}
		}
		timer, cancel := context.WithTimeout(cmd.Context(), duration)
		defer cancel()
		result, err := Run(cmd.Context(), c, terminals, timer.Done())
		if err != nil {
			return err
		}
		_, err = fmt.Fprint(cmd.OutOrStdout(), result)
		return err
	})
	cmd.Flags().IntVar(&terminals, "terminals", 16, "number of concurrent clients, which are spread over the warehouses")
	cmd.Flags().DurationVar(&duration, "duration", 30*time.Second, "how long to send requests")
	return cmd
}

func newCheck() *cobra.Command {
	return newCommand("check", "Check the TPC-C consistency conditions", func(cmd *cobra.Command, c pb.TpccClient) error {
		audit, err := c.Audit(cmd.Context(), &pb.Nothing{})
		if err != nil {
			return err
		}
		var violations []error
		for _, condition := range audit.GetConditions() {
			if n := condition.GetViolations(); n > 0 {
				violations = append(violations, fmt.Errorf("%d row(s) violate condition %q", n, condition.GetName()))
			}
		}
		if len(violations) > 0 {
			return errors.Join(violations...)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "All %d conditions hold after %d orders and %d payments.\n",
			len(audit.GetConditions()), audit.GetOrders(), audit.GetPayments())
		return err
	})
}
