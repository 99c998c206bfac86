package model

import resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"

// DefaultAccess is the access control in server.defaults.
type DefaultAccess struct {
	// Route holds only the auth and ip options. It may be nil.
	Route *resourcev1.Route
	// Files holds the file resources that Route references.
	Files map[string][]byte
}
