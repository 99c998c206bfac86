package loop

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/batch"
)

func TestManyConnectionsGetTheirOwnData(t *testing.T) {
	const connections, messages = 3 * batch.MaxWrites, 20 // more than fit into a round
	set := newSet(t, 2, never)
	var clients sync.WaitGroup
	for c := range connections {
		fd, peer := pair(t)
		start(t, set, fd, echo)
		clients.Go(func() {
			for m := range messages {
				text := fmt.Sprint(c, ":", m)
				send(t, peer, text)
				expect(t, peer, text)
			}
		})
	}
	clients.Wait()
	for i, l := range set.Stats() {
		if l.Tasks != connections/2 {
			t.Errorf("loop %d has %d tasks, want %d", i, l.Tasks, connections/2)
		}
	}
}

// In each case, one event announces more than the first read returns.
func TestReadsContinueWithoutANewEvent(t *testing.T) {
	for _, c := range []struct {
		name, urgent, after string
		size                int
		want                string
	}{
		{name: "FIN after a short read", size: 64, want: "abcd|"},
		{name: "full buffer", size: 2, want: "ab|cd|"},
		{name: "data after urgent data", size: 64, urgent: "!", after: "ef", want: "abcd|ef|"},
	} {
		t.Run(c.name, func(t *testing.T) {
			fd, peer := pair(t)
			send(t, peer, "abcd")
			if c.urgent != "" {
				raw, _ := peer.SyscallConn()
				raw.Control(func(fd uintptr) { unix.Sendto(int(fd), []byte(c.urgent), unix.MSG_OOB, nil) })
				send(t, peer, c.after)
			}
			peer.CloseWrite()
			awaitEvents(t, fd, unix.POLLRDHUP)
			got := ""
			<-start(t, newSet(t, 1, never), fd, func(task *Task, s *Socket) {
				for buf := make([]byte, c.size); ; {
					r := task.Do(s, Op{In: buf})
					if r.Read == 0 {
						return
					}
					got += string(buf[:r.Read]) + "|"
				}
			}).done
			if got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestIfIdleSkipsOnlyReadableSockets(t *testing.T) {
	request := []byte("request")
	written, skipped := Result{Wrote: len(request), Done: true}, Result{NotIdle: true, Done: true}
	idle := func(*net.TCPConn) {}
	timeout := func(peer *net.TCPConn) { send(t, peer, "HTTP/1.1 408") }
	cases := []struct {
		peer   func(*net.TCPConn)
		ifIdle bool
		want   Result
	}{
		{timeout, false, written}, {timeout, true, skipped}, {idle, true, written}, {idle, false, written},
		{func(peer *net.TCPConn) { peer.Close() }, true, skipped}, {idle, true, written},
	}
	for _, urgent := range []bool{false, true} {
		set, release := newSet(t, 1, never), make(chan struct{})
		set.Go(new(Gate), func(*Task) { <-release }) // makes the writes below share a batch
		var tasks sync.WaitGroup
		for i, c := range cases {
			fd, peer := pair(t)
			if c.peer(peer); c.want.NotIdle {
				awaitEvents(t, fd, unix.POLLIN)
			} else {
				defer expect(t, peer, string(request))
			}
			tasks.Add(1)
			set.Go(new(Gate), func(task *Task) {
				defer tasks.Done()
				s, err := task.Add(fd)
				if err != nil {
					t.Error(err)
					return
				}
				defer s.Remove()
				if got := task.Do(s, Op{Out: request, IfIdle: c.ifIdle, Urgent: urgent}); got != c.want {
					t.Errorf("socket %d, urgent %v: got %+v, want %+v", i, urgent, got, c.want)
				}
			})
		}
		close(release)
		tasks.Wait()
	}
}

func TestIncompleteWriteSkipsTheRead(t *testing.T) {
	fd, _ := pair(t)
	out := make([]byte, 32<<20)
	<-start(t, newSet(t, 1, never), fd, func(task *Task, s *Socket) {
		if r := task.Do(s, Op{Out: out, In: make([]byte, 1)}); !r.Done || r.Wrote == 0 || r.Wrote == len(out) {
			t.Errorf("got %+v, want a partial write", r)
		}
	}).done
}

func TestEvictionEndsAWait(t *testing.T) {
	for name, evict := range map[string]func(*Set, *Socket){
		"Remove": func(_ *Set, s *Socket) { s.Remove() },
		"Close":  func(set *Set, _ *Socket) { set.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			set := newSet(t, 1, never)
			fd, _ := pair(t)
			r := start(t, set, fd, func(task *Task, s *Socket) {
				if got, want := task.Do(s, Op{Out: []byte("a"), In: make([]byte, 1)}), (Result{Wrote: 1}); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
				if task.OnLoop() {
					t.Error("the task is still on its loop")
				}
			})
			r.awaitWaiting(t)
			evict(set, r.socket)
			if <-r.done; sum(set).Tasks != 0 {
				t.Errorf("got %d tasks, want 0", sum(set).Tasks)
			}
		})
	}
}

func TestTaskWithEndlessDataLeaves(t *testing.T) {
	fd, peer := pair(t)
	send(t, peer, strings.Repeat("x", 100*maxTurns))
	awaitEvents(t, fd, unix.POLLIN)
	reads := 0
	<-start(t, newSet(t, 1, never), fd, func(task *Task, s *Socket) {
		for ; task.OnLoop() && reads < 2*maxTurns; reads++ {
			task.Do(s, Op{In: make([]byte, 1)})
		}
	}).done
	if reads != maxTurns+1 { // the last read is performed, but its result is delivered outside the loop
		t.Errorf("the task left after %d reads, want %d", reads, maxTurns+1)
	}
}
