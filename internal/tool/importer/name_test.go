package importer

import (
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

func TestMessageNamesAvoidGeneratedNames(t *testing.T) {
	var tables []Table
	for _, name := range []string{"new_order", "orders", "order_updates", "order_key", "order_line", "order"} {
		tables = append(tables, Table{Table: &catalog.Table{Name: name}})
	}
	got := messageNames(tables)
	if want := []string{"NewOrderRow", "Order", "OrderUpdateRow", "OrderKeyRow", "OrderLine", "Order2"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The generator accepts the file for tables and columns whose names collide with each other, with
// generated names or with reserved ones, in any order.
func TestGeneratorAcceptsAwkwardNames(t *testing.T) {
	var tables []Table
	for _, name := range []string{
		"orders", "new_order", "new_order_row", "order_row", "order_concern", "new", "news", "phone_calls", "phones",
		"status", "statuses", "status_instances",
		"platforms", "2020", "_2021", "注文", "顧客", "users", "user_email", "Users", "vault2_go", "google", "rkcy",
		strings.Repeat("aB", 31), strings.Repeat("aB", 31) + "c", strings.Repeat("x", 63),
	} {
		table := Table{
			Table: &catalog.Table{
				Schema: "public", Name: name, Found: true, Kind: "r", Encoding: "UTF8", Indexes: []catalog.Index{
					{Name: name + "_pkey", Columns: []string{"id"}, Primary: true, Unique: true, Valid: true, Immediate: true},
					{Name: name + "_email", Columns: []string{"email"}, Unique: true, Valid: true, Immediate: true},
				},
			},
		}
		for _, column := range []string{
			"email", "google", "rkcy", "名前", "住所", "_1", "1", "a_b", "aB", "ab", "get_id", "string", "reset",
			"descriptor", "type", "RkcyVersion",
		} {
			table.Columns = append(table.Columns, catalog.Column{Name: column, Type: "text"})
		}
		table.Columns = append(table.Columns, catalog.Column{Name: "id", Type: "integer", NotNull: true},
			catalog.Column{Name: "at", Type: "timestamp with time zone"})
		tables = append(tables, table)
	}
	for range 2 {
		messages := Decide(tables, Choices{})
		for _, m := range messages {
			if len(m.Refused) > 0 {
				t.Fatalf("%s: %q", m.Table.Name, m.Refused)
			}
		}
		if err := checkGenerates(t.Context(), compile.File{Name: "a.proto", Content: Proto(messages, "a", "example.com/a")}); err != nil {
			t.Error(err)
		}
		slices.Reverse(tables)
	}
}

func TestPackageIsDerivedFromAnyDirectory(t *testing.T) {
	file, err := Config{Protos: "proto", Out: "old-shop/v1/a.proto"}.File(t.Context(), nil, "example.com/a")
	if err != nil || !strings.Contains(file.Content, "package old_shop.v1;") {
		t.Errorf("got %v:\n%s", err, file.Content)
	}
}

func TestSingular(t *testing.T) {
	for plural, want := range map[string]string{
		"Books": "Book", "Categories": "Category", "Addresses": "Address", "Warehouses": "Warehouse", "Status": "Status",
		"Shelves": "Shelf", "Movies": "Movie", "OrderStatuses": "OrderStatus", "TimeSeries": "TimeSeries",
	} {
		if got := singular(plural); got != want {
			t.Errorf("singular(%q) = %q, want %q", plural, got, want)
		}
	}
}

func TestReservedConcernIsThatOfTheTopics(t *testing.T) {
	if reservedConcern != topology.ReservedConcern {
		t.Errorf("%q, want %q", reservedConcern, topology.ReservedConcern)
	}
}
