//go:build !race

package cost

import (
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/ops/bulkload"
)

// A load decodes each row once, and sets its fields without a detour through JSON.
func TestLoadReadsARowWithFewAllocations(t *testing.T) {
	const rows, maxAllocations = 2000, 14
	file := []byte("id,username,active,limits_id,owner\n")
	for i := range rows {
		file = fmt.Appendf(file, "p%d,user%[1]d,true,default,owner%[1]d\n", i)
	}
	player := rpgv1.NewPlayer(logic.Player{})
	allocations := testing.AllocsPerRun(1, func() {
		_, err := bulkload.Read(player, file, bulkload.Format{}, func(line int, err error) { t.Error(line, err) })
		must(t, err)
	}) / rows
	t.Logf("%.1f allocations per row", allocations)
	if allocations > maxAllocations {
		t.Errorf("the limit is %d", maxAllocations)
	}
}
