package peer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
)

const (
	// headTimeout is the timeout for a peer's first response, and fetchTimeout is the timeout for the whole
	// transfer.
	headTimeout  = 3 * time.Second
	fetchTimeout = 2 * time.Minute
	// maxResponseBytes is the maximum size of a peer's message. It allows for a manifest part that ends with
	// a long name.
	maxResponseBytes = 1 << 20
	// maxManifestBytes is the maximum manifest size read before the digest is verified.
	maxManifestBytes = 64 << 20
)

// ErrDamaged is returned if a peer sends a resource other than the requested one.
var ErrDamaged = errors.New("resource digest does not match the manifest")

// Node holds the name and address of a peer node.
type Node struct {
	Name string
	// Address is the gossip address, host:port.
	Address string
}

// FetchOptions configure Fetch.
type FetchOptions struct {
	Identity Identity
	// Nodes are tried in this order.
	Nodes []Node
	// Base is the active bundle, if any. Its resources are not fetched again.
	Base *bundle.Bundle
	// Accept can reject a verified release by returning an error. It must be safe for concurrent use. Required.
	Accept func(*fleetv1.Release) error
	// Failed is called for each node that failed or sent invalid data. Required.
	Failed func(Node, error)
	// Now is the clock for certificate validation. Required.
	Now func() time.Time
}

// Fetched is a verified bundle.
type Fetched struct {
	Release *fleetv1.Release
	Bundle  *bundle.Bundle
	// From is the node that completed the transfer.
	From string
	// Bytes is the total size of the fetched resources, and Bodies is their number.
	Bytes, Bodies int
}

// ErrNothing is returned if no node had an acceptable release or completed the transfer. The reasons are
// passed to Failed.
var ErrNothing = errors.New("no peer has a newer config")

// Fetch returns the newest acceptable bundle offered by the nodes. It queries each node's release and selects
// the newest. It then fetches the manifest and the resources missing from Base from a node that serves that
// release, failing over to the next on error. It verifies the signature and all digests.
func Fetch(ctx context.Context, o FetchOptions) (*Fetched, error) {
	sources := findSources(ctx, o)
	defer func() {
		for _, s := range sources {
			s.conn.Close()
		}
	}()
	if len(sources) == 0 {
		return nil, ErrNothing
	}
	newest := slices.MaxFunc(sources, func(a, b *source) int { return compareReleases(a.release, b.release) }).release
	f := &fetch{options: o, release: newest, bodies: make(map[bundle.Sum][]byte)}
	for _, s := range sources {
		if compareReleases(s.release, newest) != 0 || string(s.release.GetDigest()) != string(newest.GetDigest()) {
			continue
		}
		b, err := f.fetchFrom(ctx, s)
		if err == nil {
			return &Fetched{Release: newest, Bundle: b, From: s.node.Name, Bytes: f.size, Bodies: len(f.bodies)}, nil
		}
		o.Failed(s.node, err)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
	return nil, ErrNothing
}

// compareReleases compares by epoch, then by revision.
func compareReleases(a, b *fleetv1.Release) int {
	return cmp.Or(cmp.Compare(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetRevision(), b.GetRevision()))
}

// source is a peer node that offers an acceptable release.
type source struct {
	node    Node
	conn    *grpc.ClientConn
	client  peerv1.PeerClient
	release *fleetv1.Release
}

// findSources connects to the peer nodes and returns those that can supply a release. It dials concurrently,
// because an unreachable node blocks until the timeout.
func findSources(ctx context.Context, o FetchOptions) (sources []*source) {
	found, failures := make([]*source, len(o.Nodes)), make([]error, len(o.Nodes))
	var connecting sync.WaitGroup
	for i, node := range o.Nodes {
		connecting.Go(func() { found[i], failures[i] = connect(ctx, o, node) })
	}
	connecting.Wait()
	for i, node := range o.Nodes {
		if failures[i] != nil {
			o.Failed(node, failures[i])
			continue
		}
		sources = append(sources, found[i])
	}
	return sources
}

// connect dials a peer node, fetches its active release and verifies the release's signature.
func connect(ctx context.Context, o FetchOptions, node Node) (*source, error) {
	conn, err := dial(o.Identity, node, o.Now)
	if err != nil {
		return nil, err
	}
	s := &source{node: node, conn: conn, client: peerv1.NewPeerClient(conn)}
	ctx, cancel := context.WithTimeout(ctx, headTimeout)
	defer cancel()
	head, err := s.client.Head(ctx, &peerv1.HeadRequest{})
	if err == nil {
		s.release = head.GetRelease()
		_, err = bundle.VerifyRelease(o.Identity.ReleaseKeys, s.release)
	}
	if err == nil {
		err = o.Accept(s.release)
	}
	if err != nil {
		conn.Close()
		return nil, plainError(err)
	}
	return s, nil
}

func dial(id Identity, node Node, now func() time.Time) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+node.Address,
		grpc.WithTransportCredentials(credentials.NewTLS(clientTLS(id, node.Name, now))),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)),
		grpc.WithNoProxy(),
	)
	if err != nil {
		return nil, fmt.Errorf("invalid address %q: %w", node.Address, err)
	}
	return conn, nil
}

// Sample returns a node's counters for up to the given number of routes.
func Sample(ctx context.Context, id Identity, node Node, routes uint32) (*fleetv1.Sample, error) {
	conn, err := dial(id, node, time.Now)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	m, err := operatorv1.NewOperatorClient(conn).ListSamples(ctx, &operatorv1.ListSamplesRequest{Routes: routes, Local: true})
	if err != nil {
		return nil, plainError(err)
	}
	if len(m.GetNodes()) != 1 {
		return nil, fmt.Errorf("peer returned %d samples, want 1", len(m.GetNodes()))
	}
	return m.GetNodes()[0].GetSample(), nil
}

// plainError strips the gRPC status from a peer's error.
func plainError(err error) error {
	if s, ok := status.FromError(err); ok && err != nil {
		return errors.New(s.Message())
	}
	return err
}

// fetch is the state of a bundle transfer from a peer. The state is kept when the transfer switches to another
// peer.
type fetch struct {
	options  FetchOptions
	release  *fleetv1.Release
	manifest *bundle.Manifest
	bodies   map[bundle.Sum][]byte
	size     int
}

// fetchFrom fetches all missing data from one node.
func (f *fetch) fetchFrom(ctx context.Context, s *source) (*bundle.Bundle, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	if f.manifest == nil {
		m, err := f.readManifest(ctx, s)
		if err != nil {
			return nil, plainError(err)
		}
		f.manifest = m
	}
	missing := slices.DeleteFunc(f.manifest.Missing(f.options.Base), func(sum bundle.Sum) bool {
		_, here := f.bodies[sum]
		return here
	})
	for some := range slices.Chunk(missing, maxResources) {
		if err := f.readBodies(ctx, s, some); err != nil {
			return nil, plainError(err)
		}
	}
	b, err := f.manifest.Assemble(f.options.Base, f.bodies)
	if err != nil {
		return nil, err
	}
	return b, bundle.Verify(f.options.Identity.ReleaseKeys, f.release, b)
}

func (f *fetch) readManifest(ctx context.Context, s *source) (*bundle.Manifest, error) {
	stream, err := s.client.Manifest(ctx, &peerv1.ManifestRequest{Digest: f.release.GetDigest()})
	if err != nil {
		return nil, err
	}
	var entries []bundle.Entry
	for size := 0; ; {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return bundle.NewManifest(bundle.Digest(f.release.GetDigest()), entries)
		}
		if err != nil {
			return nil, err
		}
		size++ // count empty parts too
		for _, e := range part.GetEntries() {
			sum, err := bundle.ParseDigest(e.GetSha256())
			if err != nil {
				return nil, err
			}
			if size += len(e.GetName()) + len(e.GetKind()) + len(sum); size > maxManifestBytes ||
				len(entries) >= bundle.MaxResources {
				return nil, errors.New("manifest too large")
			}
			entries = append(entries, bundle.Entry{
				Key: bundle.Key{Kind: model.Kind(e.GetKind()), Name: e.GetName()}, Sum: bundle.Sum(sum),
			})
		}
	}
}

// readBodies fetches, verifies and stores each wanted resource. Resources read before a failure are kept.
func (f *fetch) readBodies(ctx context.Context, s *source, wanted []bundle.Sum) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // closes a partly read stream
	request := &peerv1.ResourcesRequest{Digest: f.release.GetDigest()}
	for _, sum := range wanted {
		request.Sha256 = append(request.Sha256, sum[:])
	}
	stream, err := s.client.Resources(ctx, request)
	if err != nil {
		return err
	}
	for _, sum := range wanted {
		body, err := f.readBody(stream)
		if err != nil {
			return err
		}
		if sha256.Sum256(body) != sum {
			return ErrDamaged
		}
		f.bodies[sum], f.size = body, f.size+len(body)
	}
	return nil
}

func (f *fetch) readBody(stream grpc.ServerStreamingClient[peerv1.ResourcesResponse]) ([]byte, error) {
	var body []byte
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil, errors.New("incomplete response")
		}
		if err != nil {
			return nil, err
		}
		if len(part.GetData()) == 0 && !part.GetLast() {
			return nil, errors.New("empty non-final chunk in peer response")
		}
		if f.size+len(body)+len(part.GetData()) > bundle.MaxBytes {
			return nil, fmt.Errorf("resources exceed %d MiB", bundle.MaxBytes>>20)
		}
		body = append(body, part.GetData()...)
		if part.GetLast() {
			return body, nil
		}
	}
}
