package apply_test

import (
	"log/slog"
	"testing"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/apply"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestApplyCachesTheActiveRevision(t *testing.T) {
	c, err := control.New(control.Options{
		DataDir: t.TempDir(), Name: "c1", Endpoint: "127.0.0.1:7400", Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	defer c.Stop()
	document := apply.Document{Data: []byte("server: {reverse_proxy: [{path: /, host: 127.0.0.1, port: 1}]}")}
	if _, err := c.Rollouts.Apply(t.Context(), "admin", document, nil, func(*operatorv1.ApplyEvent) {}); err != nil {
		t.Fatal(err)
	}
	if !c.Revisions.HasCachedActive() {
		t.Error("the active revision is not cached after an apply")
	}
}
