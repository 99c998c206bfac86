package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/memnet"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// joinFaults take the leader away. c1 is the leader, and the join goes through c2.
var joinFaults = map[string]func(c1, c2, c3 *member) (heal func()){
	"the leader is isolated": func(c1, _, _ *member) func() { return c1.network.Isolate(c1.host) },
	"the contacted node is isolated": func(_, c2, _ *member) func() {
		return c2.network.Isolate(c2.host)
	},
	"no node reaches another": func(c1, c2, c3 *member) func() {
		unblock := []func(){
			c1.network.Block(c1.host, memnet.Any),
			c2.network.Block(c2.host, memnet.Any),
			c3.network.Block(c3.host, memnet.Any),
		}
		return func() {
			for _, f := range unblock {
				f()
			}
		}
	},
}

// joinSteps arrange for interrupt to be called at one step of a join through c2.
var joinSteps = map[string]func(o *control.Options, c2 *member, interrupt func()){
	"during the request": func(o *control.Options, c2 *member, interrupt func()) {
		o.Replication.Join = func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			dial := func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := c2.network.dial(ctx, address)
				return &interruptedConn{Conn: conn, interrupt: interrupt}, err
			}
			token, _ := o.Replication.JoinToken()
			return Join(ctx, dial, c2.address, token, m)
		}
	},
	"after the response": func(o *control.Options, _ *member, interrupt func()) {
		join := o.Replication.Join
		o.Replication.Join = func(ctx context.Context, m *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			defer interrupt()
			return join(ctx, m)
		}
	},
	"during the token registration": func(o *control.Options, _ *member, interrupt func()) {
		o.PresharedToken = func(identity.TokenKind) (*preshared.Token, error) { // precedes the write
			interrupt()
			return nil, nil
		}
	},
}

// interruptedConn calls interrupt once the server has responded to the TLS handshake.
type interruptedConn struct {
	net.Conn
	interrupt func()
	responded atomic.Bool
}

func (c *interruptedConn) Read(p []byte) (int, error) {
	defer c.responded.Store(true)
	return c.Conn.Read(p)
}

func (c *interruptedConn) Write(p []byte) (int, error) {
	if c.responded.Load() {
		c.interrupt()
	}
	return c.Conn.Write(p)
}

func TestJoinSurvivesALeaderChange(t *testing.T) {
	for faultName, fault := range joinFaults {
		for stepName, step := range joinSteps {
			t.Run(faultName+" "+stepName, func(t *testing.T) {
				t.Parallel()
				testenv.Bubble(t, func(t *testing.T) {
					c1, c2, c3 := newCluster(t)
					healed := make(chan struct{})
					interrupt := sync.OnceFunc(func() {
						heal := fault(c1, c2, c3)
						time.AfterFunc(7*time.Second, func() { // longer than a call waits for a leader
							heal()
							close(healed)
						})
					})

					c4 := newMember(t, "c4", c2, func(o *control.Options) { step(o, c2, interrupt) })
					token := c4.token(t, control.ControlTokenFile)
					testenv.Eventually(t, "the new token is stored", func() bool {
						return c4.control.Tokens.Exists(identity.TokenID(token))
					})

					<-healed
					client := c4.operators(t)
					testenv.Poll(t, patience, 250*time.Millisecond, "four control nodes vote", func() string {
						if n := voters(t, client); n != 4 {
							return fmt.Sprint(n, " vote")
						}
						return ""
					})
				})
			})
		}
	}
}

// voters returns the number of reachable voters.
func voters(t *testing.T, client operatorv1.OperatorClient) (n int) {
	t.Helper()
	list, err := client.ListControls(deadline(t), &operatorv1.ListControlsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range list.GetControls() {
		if c.GetVoter() && c.GetReachable() {
			n++
		}
	}
	return n
}

func TestJoinOfAMistypedAddressFailsImmediately(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		c1.stop()
		start := time.Now()

		_, err := startMember(t, "c2", c1, "")
		if !errors.Is(err, replication.ErrUnreachable) {
			t.Errorf("error = %v, want %v", err, replication.ErrUnreachable)
		}
		if took := time.Since(start); took > time.Second {
			t.Errorf("the join failed after %s, want at most 1s", took)
		}
	})
}

func TestJoinOfAClusterWithoutAQuorumEnds(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		c2 := newMember(t, "c2", c1)
		c1.stop()

		_, err := startMember(t, "c3", c2, "")
		if want := errNoLeader.Error(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("error = %v, want %q", err, want)
		}
	})
}

func TestRaftTimeoutDecidesWhenTheLeaderIsReplaced(t *testing.T) {
	const silence = 2 * time.Second
	for timeout, wantReplaced := range map[time.Duration]bool{
		store.DefaultRaftTimeout: true,
		10 * time.Second:         false,
	} {
		t.Run(timeout.String(), func(t *testing.T) {
			t.Parallel()
			testenv.Bubble(t, func(t *testing.T) {
				start := time.Now()
				c1, c2, _ := newCluster(t, func(o *control.Options) { o.Replication.Timeout = timeout })
				if took := time.Since(start); took > 5*time.Second {
					t.Errorf("the cluster formed in %s, want at most 5s", took)
				}

				heal := c1.network.Isolate(c1.host)
				time.Sleep(silence)
				if replaced := !c1.control.Leadership.IsLeader(); replaced != wantReplaced {
					t.Errorf("leader replaced after %s = %t, want %t", silence, replaced, wantReplaced)
				}
				heal()

				// A call waits for the election, however long that takes.
				c1.stop()
				synctest.Wait()
				access := operatorv1.NewAccessClient(c2.operator(t))
				request := &operatorv1.CreateTokenRequest{Kind: operatorv1.TokenKind_TOKEN_KIND_JOIN}
				if _, err := access.CreateToken(deadline(t), request); err != nil {
					t.Errorf("CreateToken after the loss of c1: %v", err)
				}
			})
		})
	}
}
