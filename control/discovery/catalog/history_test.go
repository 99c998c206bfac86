package catalog

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// incompressible returns n long host names.
func incompressible(from, n int) (addresses []string) {
	for i := range n {
		addresses = append(addresses, fmt.Sprintf("%x:80", sha256.Sum256(fmt.Append(nil, from+i))))
	}
	return addresses
}

func TestHistoryIsBounded(t *testing.T) {
	for members, want := range map[int]int{1: maxDeploys, 100: 5, 1000: 1} {
		deploys := slices.Repeat([]*storev1.Deploy{{Members: incompressible(0, members)}}, 100)
		if got := len(TrimHistory(deploys)); got != want {
			t.Errorf("%d members: %d deploys are kept, want %d", members, got, want)
		}
	}
}

func TestHistoryDoesNotDisplaceMembers(t *testing.T) {
	const members = 5000
	list := &storev1.MemberList{Deploys: []*storev1.Deploy{{Members: incompressible(0, members)}}}
	for _, address := range incompressible(members, members) {
		list.Members = append(list.Members, &storev1.Member{Address: address})
	}
	value, err := encode(list)
	if err != nil {
		t.Fatal(err)
	}
	if stored, err := decode(value); err != nil || len(stored.GetMembers()) != members {
		t.Errorf("got %d members and the error %v, want %d members", len(stored.GetMembers()), err, members)
	}
}
