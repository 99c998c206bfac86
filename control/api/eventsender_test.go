package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func changeOf(name string) *operatorv1.ApplyEvent {
	return &operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Change{Change: &operatorv1.Change{Kind: "route", Name: name}}}
}

var theResult = &operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Result{Result: &operatorv1.ApplyResult{Revision: 7}}}

func TestEventsAreSentInOrder(t *testing.T) {
	var got []string
	to := newEventSender(t.Context(), func(e *operatorv1.ApplyEvent) error {
		got = append(got, e.GetChange().GetName())
		return nil
	})
	for i := range 1000 {
		to.emit(changeOf(fmt.Sprint(i)))
	}
	to.emit(theResult)
	if err := to.finish(); err != nil || len(got) != 1001 || got[0] != "0" || got[999] != "999" || got[1000] != "" {
		t.Errorf("%d were sent, %v", len(got), err)
	}
}

func TestStalledCallerTimesOut(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, end := context.WithCancel(t.Context())
		to := newEventSender(ctx, func(*operatorv1.ApplyEvent) error {
			<-ctx.Done()
			return ctx.Err()
		})
		for i := range 1000 {
			to.emit(changeOf(fmt.Sprint(i))) // would block without a queue
		}
		if err := to.finish(); !errors.Is(err, errSlowCaller) {
			t.Errorf("got %v", err)
		}
		end() // as at the end of the call
		<-to.done
	})
}

func TestSlowCallerTimesOut(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, end := context.WithCancel(t.Context())
		defer end()
		sent := 0
		to := newEventSender(ctx, func(*operatorv1.ApplyEvent) error {
			time.Sleep(readTimeout / 2) // virtual time
			sent++
			return ctx.Err()
		})
		for i := range 1000 {
			to.emit(changeOf(fmt.Sprint(i)))
		}
		err := to.finish()
		<-to.done
		if !errors.Is(err, errSlowCaller) || sent < int(finishTimeout/readTimeout) {
			t.Errorf("%d were sent, %v", sent, err)
		}
	})
}

func TestEventQueueIsBoundedAndKeepsTheResult(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		let := make(chan struct{})
		var last *operatorv1.ApplyEvent
		sent := 0
		to := newEventSender(t.Context(), func(e *operatorv1.ApplyEvent) error {
			<-let
			sent++
			last = e
			return nil
		})
		const all, size = 100, maxQueuedBytes / 50
		for range all {
			to.emit(changeOf(strings.Repeat("x", size)))
		}
		to.emit(theResult)
		to.mu.Lock()
		if to.bytes > maxQueuedBytes+100 {
			t.Errorf("%d bytes wait", to.bytes)
		}
		to.mu.Unlock()
		close(let)
		if err := to.finish(); err != nil || last != theResult || sent >= all || sent < all/4 {
			t.Errorf("%d were sent, the last is a result: %t, %v", sent, last == theResult, err)
		}
	})
}

func TestStalledCallerDoesNotBlockOtherApplies(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		client := operatorv1.NewOperatorClient(s.operator(t))
		var large strings.Builder
		large.WriteString("server:\n  reverse_proxy:\n")
		for i := range 3000 { // far more changes than fit in the receive window
			fmt.Fprintf(&large, "    - {path: /%s-%d, host: 127.0.0.1, port: 3000}\n", strings.Repeat("x", 100), i)
		}
		slow, err := client.Apply(deadline(t))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range document(part("", large.String())) {
			if err := slow.Send(m); err != nil {
				t.Fatal(err)
			}
		}
		if err := slow.CloseSend(); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "the apply without a reader is stored", func() bool { return s.control.Status.Nodes().GetRevision() == 1 })
		events, err := applyConfig(t, operatorv1.NewOperatorClient(s.operator(t)), document(part("", sample))...)
		if err != nil || events[len(events)-1].GetResult().GetRevision() != 2 {
			t.Fatalf("another one: %v", err)
		}
	})
}
