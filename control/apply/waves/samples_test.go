package waves

import (
	"fmt"
	"slices"
	"testing"
)

func TestComparedNodesOfALargeCluster(t *testing.T) {
	serving := map[string]bool{}
	for i := range 1000 {
		serving[fmt.Sprintf("n%03d", i)] = i >= 500 && i < 510
	}
	names := comparedNodes(serving)
	if len(names) != maxComparedNodes+10 || !slices.Contains(names, "n505") || !slices.Equal(names, comparedNodes(serving)) {
		t.Errorf("compared nodes: %v", names)
	}
}
