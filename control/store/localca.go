package store

import (
	"google.golang.org/protobuf/proto"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// LocalCAEntry is the key of the local CA, an encoded [storev1.LocalCa]. It is never sent to nodes.
const LocalCAEntry = "localca/current"

// restoresLocalCA reports whether a backup's local CA replaces the current one. Clients trust the saved
// CA, not one that a rebuilt cluster created before the restore. A restore never undoes a rotation.
func restoresLocalCA(current, saved []byte) bool {
	var now, then storev1.LocalCa
	if saved == nil || proto.Unmarshal(saved, &then) != nil {
		return false
	}
	return proto.Unmarshal(current, &now) != nil || !now.GetRotated().AsTime().After(then.GetRotated().AsTime())
}
