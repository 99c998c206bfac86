package acme

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// BenchmarkPassOver2000Names measures the pass that follows each store change while nothing is due.
func BenchmarkPassOver2000Names(b *testing.B) {
	const directory = "https://ca.example/dir"
	store, ca := newMemoryStore(), certtest.New(b)
	settings := Settings{CAs: []CA{{Directory: directory}}, Challenge: HTTP01}
	for i := range 2000 {
		name := fmt.Sprintf("n%d.example.com", i)
		value, err := proto.Marshal(&fleetv1.IssuedCertificate{
			Names: []string{name}, ChainPem: ca.Issue(b, name).ChainPEM, Directory: directory, ConfiguredDirectory: directory,
		})
		if err != nil {
			b.Fatal(err)
		}
		store.entries[CertificatePrefix+name] = value
		settings.Names = append(settings.Names, name)
	}
	e := New(Options{
		Store: store, Changed: store.notify, Settings: func() (Settings, bool) { return settings, true },
		Logger: slog.New(slog.DiscardHandler), transport: offlineTransport,
	})
	var jobs sync.WaitGroup
	for b.Loop() {
		e.startDue(b.Context(), &jobs)
	}
	b.StopTimer()
	jobs.Wait()
}

// offlineTransport fails every request.
func offlineTransport(http.RoundTripper) http.RoundTripper {
	return roundTripper(func(*http.Request) (*http.Response, error) { return nil, errors.New("offline") })
}
