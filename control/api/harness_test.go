package api

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/memnet"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication/raftnet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience is the timeout for every call.
const patience = time.Minute

// networks maps a running test to its *testNetwork.
var networks sync.Map

// testNetwork connects the control nodes of a test. Each start gets a new host.
type testNetwork struct {
	*memnet.Network
	hosts atomic.Int32
}

func networkOf(t *testing.T) *testNetwork {
	n, loaded := networks.LoadOrStore(t, &testNetwork{Network: memnet.New()})
	if !loaded {
		t.Cleanup(func() { networks.Delete(t) })
	}
	return n.(*testNetwork)
}

func (n *testNetwork) newHost() string {
	i := n.hosts.Add(1)
	return fmt.Sprintf("10.0.%d.%d", i/256, i%256)
}

// clientHost is the host of operators and nodes.
const clientHost = "10.1.0.1"

// dial connects a client.
func (n *testNetwork) dial(ctx context.Context, address string) (net.Conn, error) {
	return n.Dialer(clientHost)(ctx, address)
}

// dialTLS connects a client and completes the handshake.
func (n *testNetwork) dialTLS(t *testing.T, address string, config *tls.Config) (*tls.Conn, error) {
	plain, err := n.dial(t.Context(), address)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { plain.Close() })
	conn := tls.Client(plain, config)
	return conn, conn.HandshakeContext(t.Context())
}

// site is a control node with its server.
type site struct {
	control *control.Control
	server  *grpc.Server
	tls     *tls.Config
	network *testNetwork
	dir     string
	host    string
	address string
	done    chan struct{}
	now     func() time.Time
}

func newSite(t *testing.T) *site {
	t.Helper()
	return newSiteAt(t, time.Now)
}

// newSiteAt is like newSite but sets the clock of the control node and its callers.
func newSiteAt(t *testing.T, now func() time.Time) *site {
	t.Helper()
	s := unstartedSite(t, t.TempDir(), networkOf(t).newHost())
	s.now = now
	if err := s.start(t, s.options("c1"), nil); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.close(t) })
	return s
}

func unstartedSite(t *testing.T, dir, host string) *site {
	return &site{
		network: networkOf(t), dir: dir, host: host, address: host + ":7400",
		done: make(chan struct{}), now: time.Now,
	}
}

func (s *site) options(name string) control.Options {
	return control.Options{
		DataDir: s.dir, Name: name, Endpoint: s.address, Version: "test",
		Logger: slog.New(slog.DiscardHandler), Now: s.now, Dial: s.network.Dialer(s.host),
	}
}

// start starts the control node and its server in the order of pyserve control.
func (s *site) start(t *testing.T, o control.Options, peers *Peers) error {
	l, err := s.network.Listen(s.address)
	if err != nil {
		return err
	}
	if s.control, err = control.New(o); err == nil {
		err = s.control.Start(t.Context())
	}
	if err != nil {
		return errors.Join(err, l.Close())
	}
	if s.tls, err = s.control.ServerTLS(); err != nil {
		return err
	}

	s.server = NewServer(s.control, s.tls, peers, o.Logger)
	go func() {
		defer close(s.done)
		if err := s.server.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			t.Error(err)
		}
	}()
	return nil
}

func (s *site) close(t *testing.T) {
	s.control.EndStreams()
	s.server.Stop()
	<-s.done
	if err := s.control.Stop(); err != nil {
		t.Error(err)
	}
	s.server.GracefulStop() // waits for the handlers, which must not outlive a bubble
}

func (s *site) dial(t *testing.T, with credentials.TransportCredentials) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+s.address,
		grpc.WithTransportCredentials(with), grpc.WithContextDialer(s.network.dial))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func (s *site) admin(t *testing.T) *tls.Config {
	t.Helper()
	admin, err := identity.LoadContext(filepath.Join(s.dir, control.AdminFile))
	if err != nil {
		t.Fatal(err)
	}
	config, err := admin.ClientTLS()
	if err != nil {
		t.Fatal(err)
	}
	config.Time = s.now
	return config
}

// as connects with the given certificates, or anonymously if there are none.
func (s *site) as(t *testing.T, certificates ...tls.Certificate) *grpc.ClientConn {
	t.Helper()
	config := s.admin(t)
	config.Certificates = certificates
	return s.dial(t, credentials.NewTLS(config))
}

func (s *site) operator(t *testing.T) *grpc.ClientConn {
	t.Helper()
	return s.dial(t, credentials.NewTLS(s.admin(t)))
}

// user connects with a new certificate for the role, issued over the wire.
func (s *site) user(t *testing.T, role identity.Role) *grpc.ClientConn {
	t.Helper()
	request, err := identity.NewContextRequest()
	if err != nil {
		t.Fatal(err)
	}
	m, err := operatorv1.NewAccessClient(s.operator(t)).CreateContext(deadline(t), &operatorv1.CreateContextRequest{
		Name: "a-" + role.String(), Role: role.String(), CertificateRequest: request.DER,
	})
	if err != nil {
		t.Fatal(err)
	}
	made, err := request.Context(m.GetCluster(), m.GetEndpoints(), m.GetCertificate(), m.GetCaCertificates())
	if err != nil {
		t.Fatal(err)
	}
	config, err := made.ClientTLS()
	if err != nil {
		t.Fatal(err)
	}
	config.Time = s.now
	return s.dial(t, credentials.NewTLS(config))
}

// node enrolls a node over gRPC and connects as that node.
func (s *site) node(t *testing.T, name string) *grpc.ClientConn {
	t.Helper()
	conn, _, _ := s.enrolled(t, name)
	return conn
}

// enrolled is like node but also returns the key and the certificate request.
func (s *site) enrolled(t *testing.T, name string) (conn *grpc.ClientConn, key *ecdsa.PrivateKey, request []byte) {
	t.Helper()
	certificate, key, request := s.enrollWithRequest(t, name)
	return s.as(t, certificate), key, request
}

// enroll enrolls a node and returns its certificate.
func (s *site) enroll(t *testing.T, name string) tls.Certificate {
	t.Helper()
	certificate, _, _ := s.enrollWithRequest(t, name)
	return certificate
}

func (s *site) enrollWithRequest(t *testing.T, name string) (_ tls.Certificate, key *ecdsa.PrivateKey, request []byte) {
	t.Helper()
	token, err := os.ReadFile(filepath.Join(s.dir, control.JoinTokenFile))
	if err != nil {
		t.Fatal(err)
	}
	if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		t.Fatal(err)
	}
	if request, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key); err != nil {
		t.Fatal(err)
	}
	response, err := fleetv1.NewEnrollmentClient(s.as(t)).Enroll(deadline(t), &fleetv1.EnrollRequest{
		Token: strings.TrimSpace(string(token)), Name: name, CertificateRequest: request,
	})
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{response.GetIdentity().GetCertificate()}, PrivateKey: key}, key, request
}

func deadline(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

func checkCode(t *testing.T, err error, want codes.Code, text string) {
	t.Helper()
	if status.Code(err) != want || !strings.Contains(status.Convert(err).Message(), text) {
		t.Errorf("the error is %v, want %v with %q", err, want, text)
	}
}

// member is a control node in a replicated cluster.
type member struct {
	*site
	name  string
	peers *Peers
	raft  string // address
	stop  func()
}

// newMember starts a control node that joins another, or creates a cluster if joins is nil.
func newMember(t *testing.T, name string, joins *member, adjust ...func(*control.Options)) *member {
	t.Helper()
	m, err := startMemberIn(t, t.TempDir(), name, joins, "", adjust...)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// startMember is like newMember but uses the given token, or a valid one if token is empty.
func startMember(t *testing.T, name string, joins *member, token string) (*member, error) {
	t.Helper()
	return startMemberIn(t, t.TempDir(), name, joins, token)
}

// startMemberIn starts a member with new addresses in a data directory.
func startMemberIn(
	t *testing.T, dir, name string, joins *member, token string, adjust ...func(*control.Options),
) (*member, error) {
	t.Helper()
	return startMemberAt(t, networkOf(t).newHost(), dir, name, joins, token, adjust...)
}

// startMemberAt is like startMemberIn but sets the host.
func startMemberAt(
	t *testing.T, host, dir, name string, joins *member, token string, adjust ...func(*control.Options),
) (*member, error) {
	t.Helper()
	m := &member{site: unstartedSite(t, dir, host), name: name, raft: host + ":7403"}
	dial := m.network.Dialer(host)
	listen := func() (net.Listener, error) { return m.network.Listen(m.raft) }
	m.peers = NewPeers(func() (*tls.Config, error) { return m.control.PeerTLS() }, dial)

	o := m.options(name)
	o.Replication = control.Replication{
		Address: m.raft, Peers: m.peers,
		Network: func(server, client *tls.Config) *store.Network {
			return raftnet.New(listen, dial, server, client)
		},
	}
	if joins != nil {
		if token == "" {
			token = joins.token(t, control.ControlTokenFile)
		}
		o.Replication.JoinToken = func() (string, error) { return token, nil }
		o.Replication.Join = func(ctx context.Context, r *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			return Join(ctx, dial, joins.address, token, r)
		}
	}
	for _, change := range adjust {
		change(&o)
	}

	if err := m.start(t, o, m.peers); err != nil {
		return nil, errors.Join(err, m.peers.Close())
	}
	m.stop = sync.OnceFunc(func() {
		m.close(t)
		m.peers.Close()
	})
	t.Cleanup(m.stop)
	return m, nil
}

func (m *member) token(t *testing.T, file string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(m.dir, file))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(data))
}

func (m *member) operators(t *testing.T) operatorv1.OperatorClient {
	t.Helper()
	return operatorv1.NewOperatorClient(m.site.operator(t))
}

// newCluster starts three control nodes. In virtual time, the first stays the leader.
func newCluster(t *testing.T, adjust ...func(*control.Options)) (c1, c2, c3 *member) {
	t.Helper()
	c1 = newMember(t, "c1", nil, adjust...)
	c2 = newMember(t, "c2", c1, adjust...)
	c3 = newMember(t, "c3", c2, adjust...) // through a follower
	return c1, c2, c3
}

// awaitLeader waits until one of the members is the leader, and returns it.
func awaitLeader(t *testing.T, members ...*member) (leader *member) {
	t.Helper()
	testenv.Eventually(t, "there is a leader", func() bool {
		i := slices.IndexFunc(members, func(m *member) bool { return m.control.Leadership.IsLeader() })
		if i >= 0 {
			leader = members[i]
		}
		return i >= 0
	})
	return leader
}
