// Package sale is a ticket sale for a stadium, with its buyers and an audit. The benchmark and the fault suite use it.
//
// Every buyer wants the best free seats, so all transactions read the same index entries and choose the same row, and
// none knows its keys in advance. The application is written as the guides suggest. It must not be tuned, because its
// purpose is to show what a new user gets.
package sale

import (
	_ "embed"
	"testing/fstest"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

//go:embed proto/stadium/v1/stadium.rkcy.sql
var tables string

// Application returns the application, which takes payments through the given provider.
func Application(payments partner.Client) platform.Application {
	return platform.Application{
		Name: "stadium",
		Concerns: []platform.Concern{
			stadiumv1.NewEvent(nil), stadiumv1.NewSection(sectionCommands{}), stadiumv1.NewRow(rowCommands{}),
			stadiumv1.NewSeat(nil), stadiumv1.NewOrder(orderCommands{payments}), stadiumv1.NewWaiter(nil),
			stadiumv1.NewTicket(nil),
		},
		Services:   []platform.Service{stadiumv1.NewStadiumService(service{})},
		Migrations: fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + tables)}},
	}
}

// PartitionByEvent makes the event the partition key of the application's Concerns and indexes, whose keys all begin
// with it. It sets what the option partition_key would generate, so that both variants can share one .proto file.
func PartitionByEvent(app platform.Application) platform.Application {
	for i := range app.Concerns {
		c := &app.Concerns[i]
		c.PartitionKey = 1
		for j := range c.Indexes {
			c.Indexes[j].PartitionKey = 1
		}
	}
	return app
}
