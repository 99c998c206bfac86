package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// manualSource lets a test call update.
type manualSource struct{ update func([]model.Endpoint, error) }

func (s *manualSource) Watch(ctx context.Context, _ *resourcev1.Backend, update func([]model.Endpoint, error)) {
	s.update = update
	<-ctx.Done()
}

// withWatcher runs a test in virtual time. check compares the list with "ADDRESS/STATE ... ERROR".
func withWatcher(t *testing.T, previous List, run func(t *testing.T, w *Watcher, s *manualSource, check func(want string))) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &manualSource{}
		w := NewWatcher(Sources{Consul: s}, slog.New(slog.DiscardHandler))
		defer w.Stop()
		w.Set(map[string]*resourcev1.Backend{"k": {Consul: &resourcev1.ConsulService{}}}, func(string) List { return previous })
		synctest.Wait()
		run(t, w, s, func(want string) {
			t.Helper()
			synctest.Wait()
			list := w.Lists()["k"]
			var words []string
			for _, e := range list.Endpoints {
				words = append(words, fmt.Sprintf("%s/%d", e.Address, e.State))
			}
			if list.Err != nil {
				words = append(words, list.Err.Error())
			}
			if got := strings.Join(words, " "); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	})
}

func TestErrorsKeepTheLastList(t *testing.T) {
	withWatcher(t, List{}, func(t *testing.T, w *Watcher, s *manualSource, check func(string)) {
		s.update([]model.Endpoint{{Address: "b"}, {Address: "a", State: model.EndpointTerminating}, {Address: "a"}}, nil)
		check("a/0 b/0")
		began := time.Now()
		s.update(nil, errors.New("refused"))
		time.Sleep(time.Hour)
		many := make([]model.Endpoint, model.MaxEndpoints+1)
		for i := range many {
			many[i].Address = fmt.Sprint(i)
		}
		s.update(many, nil)
		check("a/0 b/0 too many endpoints: 10001 (limit 10000)")
		if got := w.Lists()["k"].Since; !got.Equal(began) {
			t.Errorf("Since = %v, want %v", got, began)
		}
		s.update([]model.Endpoint{{Address: "a"}, {Address: "b"}}, nil)
		check("a/0 b/0")
	})
}

func TestGracePeriod(t *testing.T) {
	withWatcher(t, List{}, func(_ *testing.T, _ *Watcher, s *manualSource, check func(string)) {
		s.update([]model.Endpoint{{Address: "a"}, {Address: "b", State: model.EndpointTerminating}}, nil)
		s.update(nil, nil)
		time.Sleep(model.EmptySourceGrace - time.Second)
		check("a/3")
		s.update([]model.Endpoint{{Address: "c"}}, nil)
		time.Sleep(time.Hour)
		check("c/0")

		s.update(nil, nil)
		s.update(nil, errors.New("refused"))
		time.Sleep(time.Hour)
		check("c/3 refused")

		s.update(nil, nil)
		time.Sleep(model.EmptySourceGrace - time.Second)
		s.update(nil, nil) // must not extend the period
		time.Sleep(time.Second)
		check("")
	})
}

func TestSilentSourceResumesFromPreviousList(t *testing.T) {
	withWatcher(t, List{Endpoints: []model.Endpoint{{Address: "a"}}},
		func(t *testing.T, w *Watcher, s *manualSource, check func(string)) {
			if err := w.Await(t.Context()); err != nil {
				t.Fatal(err)
			}
			check("a/0 no response within 5s")
			s.update(nil, nil)
			check("a/3")
		})
}

func TestUnreadyInstancesHaveNoGracePeriod(t *testing.T) {
	withWatcher(t, List{}, func(_ *testing.T, _ *Watcher, s *manualSource, check func(string)) {
		s.update([]model.Endpoint{{Address: "a"}}, nil)
		s.update(nil, ErrNoneReady)
		check("")
	})
}

func TestEmptyListWithACause(t *testing.T) {
	withWatcher(t, List{}, func(_ *testing.T, _ *Watcher, s *manualSource, check func(string)) {
		s.update([]model.Endpoint{{Address: "a"}}, nil)
		s.update(nil, EmptyError("deleted"))
		time.Sleep(model.EmptySourceGrace - time.Second)
		s.update(nil, EmptyError("deleted"))
		check("a/3 deleted")
		time.Sleep(time.Second)
		check("deleted")
		s.update(nil, nil)
		check("")
	})
}

func TestOnlyInstancesThatMayHaveTunnelsStayPending(t *testing.T) {
	withWatcher(t, List{}, func(_ *testing.T, _ *Watcher, s *manualSource, check func(string)) {
		unready := func(address string) model.Endpoint {
			return model.Endpoint{Address: address, State: model.EndpointPending}
		}
		s.update([]model.Endpoint{unready("a"), {Address: "b"}}, nil) // a previous leader may have listed a
		check("a/1 b/0")
		s.update([]model.Endpoint{unready("a"), unready("b"), unready("starting")}, nil)
		check("a/1 b/1")
		s.update([]model.Endpoint{unready("starting")}, nil)
		check("")
	})
}
