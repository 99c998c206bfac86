package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// eventOutput is the JSON form of an event. The kind "missed" reports lost events.
type eventOutput struct {
	Sequence uint64 `json:"sequence"`
	Time     string `json:"time"`
	Kind     string `json:"kind"`
	Subject  string `json:"subject"`
	Message  string `json:"message"`
	Missed   uint64 `json:"missed,omitempty"`
}

func newEventsCommand(s *settings) *cobra.Command {
	request := &operatorv1.WatchEventsRequest{}
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show recent cluster events",
		Long: `Show recent cluster events: node connections and disconnections, rejected configs, revisions,
rollbacks and backend health changes. Each control node keeps about the last 1,000 events in memory.

With -f, the command prints new events until interrupted and reconnects if the connection is lost.
Events lost to a slow reader or a control node restart are reported as "missed".

With -o json, each event is one line; with -o yaml, one document.`,
		Example: `  pyservectl events
  pyservectl events -f
  pyservectl events -f -o json | jq 'select(.kind == "backend-down")'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return s.events(cmd, request) },
	}
	f := cmd.Flags()
	f.BoolVarP(&request.Follow, "follow", "f", false, "keep printing new events until interrupted")
	f.Uint32Var(&request.Limit, "limit", 100, "start with the last `N` events; 0 shows all")
	return cmd
}

// events prints events as they arrive. With --follow, --timeout applies only to connecting.
func (s *settings) events(cmd *cobra.Command, request *operatorv1.WatchEventsRequest) error {
	p := NewEventPrinter(s.output, cmd.OutOrStdout())
	if !request.GetFollow() {
		return s.withClient(cmd, func(ctx context.Context, c *client) error {
			stream, err := c.WatchEvents(ctx, request)
			var failed error
			err = receiveAll(stream, err, func(m *operatorv1.WatchEventsResponse) { failed = errors.Join(failed, p.print(m)) })
			return ignoreInterrupt(cmd.Context(), errors.Join(err, failed))
		})
	}
	defer endWithReader(cmd)()
	return s.dialer.keepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client) error {
		if err := p.Resume(cmd.Context(), c, request); err != nil {
			return followError(err)
		}
		stream, err := c.WatchEvents(cmd.Context(), request)
		for err == nil {
			var m *operatorv1.WatchEventsResponse
			if m, err = stream.Recv(); err == nil {
				if err := p.print(m); err != nil {
					return err
				}
			}
		}
		return followError(err)
	})
}

// newestEvent returns the sequence number of the newest event, or 0 if there is none.
func newestEvent(ctx context.Context, c *client) (sequence uint64, err error) {
	stream, err := c.WatchEvents(ctx, &operatorv1.WatchEventsRequest{Limit: 1})
	for err == nil {
		var m *operatorv1.WatchEventsResponse
		m, err = stream.Recv()
		for _, e := range m.GetEvents() {
			sequence = e.GetSequence()
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return sequence, err
}

// eventPrinter prints events one by one.
type eventPrinter struct {
	output format
	out    io.Writer
	begun  bool

	last        *operatorv1.Event // last event printed, or nil
	reconnected bool              // nothing printed since the last reconnect
	recorded    uint64            // sequence number of the newest event at the reconnect
}

// NewEventPrinter returns a printer that writes to out in the format f.
func NewEventPrinter(f format, out io.Writer) *eventPrinter {
	return &eventPrinter{output: f, out: out}
}

// Resume prepares p and request for a new connection. It does nothing before the first event.
func (p *eventPrinter) Resume(ctx context.Context, c *client, request *operatorv1.WatchEventsRequest) (err error) {
	if p.last != nil {
		p.reconnected, request.Limit = true, 0 // Print skips duplicates
		p.recorded, err = newestEvent(ctx, c)
	}
	return err
}

// after reports whether e is new after a reconnect, and whether events before it may have been lost. A
// different or restarted control node has its own sequence numbers, so events recorded before the reconnect
// are compared by time. Later events are always new, because that node's clock may be behind.
func (p *eventPrinter) after(e *operatorv1.Event) (fresh, lost bool) {
	newer := e.GetTime().AsTime().After(p.last.GetTime().AsTime())
	if e.GetSequence() == p.last.GetSequence()+1 && newer {
		return true, false
	}
	fresh = newer || e.GetSequence() > p.recorded
	return fresh, fresh
}

func (p *eventPrinter) print(m *operatorv1.WatchEventsResponse) error {
	events := make([]eventOutput, 0, len(m.GetEvents())+1)
	if n := m.GetMissed(); n > 0 {
		events = append(events, eventOutput{Kind: "missed", Message: count(int(n), "event") + " dropped because the reader was too slow", Missed: n})
	}
	for _, e := range m.GetEvents() {
		if p.reconnected {
			fresh, lost := p.after(e)
			if !fresh {
				continue
			}
			if p.reconnected = false; lost {
				events = append(events, eventOutput{Kind: "missed", Message: "the control node changed or the connection was down too long: events after " +
					p.last.GetTime().AsTime().Format(time.RFC3339) + " may be missing"})
			}
		}
		p.last = e
		events = append(events, eventOf(e))
	}
	for _, e := range events {
		if err := p.event(e); err != nil {
			return err
		}
	}
	return nil
}

func eventOf(e *operatorv1.Event) eventOutput {
	return eventOutput{Sequence: e.GetSequence(), Time: e.GetTime().AsTime().Format(time.RFC3339), Kind: e.GetKind(), Subject: e.GetSubject(), Message: e.GetMessage()}
}

// event prints one event. The table has fixed column widths, because later rows are not known yet.
func (p *eventPrinter) event(e eventOutput) error {
	const row = "%-20s  %-20s  %-21s  %s\n"
	switch p.output {
	case "json":
		return json.NewEncoder(p.out).Encode(e)
	case "yaml":
		if _, err := fmt.Fprintln(p.out, "---"); err != nil {
			return err
		}
		return p.output.print(p.out, e)
	case "name":
		_, err := fmt.Fprintln(p.out, e.Kind)
		return err
	}
	if !p.begun {
		p.begun = true
		fmt.Fprintf(p.out, row, "TIME", "KIND", "SUBJECT", "MESSAGE")
	}
	_, err := fmt.Fprintf(p.out, row, e.Time, e.Kind, printable(e.Subject), printable(e.Message))
	return err
}
