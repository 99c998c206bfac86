package report

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Event is the JSON form of an event. An event of kind "missed" indicates that events were lost.
type Event struct {
	Sequence uint64 `json:"sequence"`
	Time     string `json:"time"`
	Kind     string `json:"kind"`
	Subject  string `json:"subject"`
	Message  string `json:"message"`
	Missed   uint64 `json:"missed,omitempty"`
	Team     string `json:"team,omitempty"`
}

// newestEvent returns the sequence number of the newest event, or 0 if there is none.
func newestEvent(ctx context.Context, c *client.Conn) (sequence uint64, err error) {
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

// EventPrinter prints events one by one.
type EventPrinter struct {
	output        output.Format
	out           io.Writer
	headerPrinted bool

	last        *operatorv1.Event // last event printed, or nil
	reconnected bool              // whether nothing has been printed since the last reconnect
	recorded    uint64            // sequence number of the newest event at the reconnect
}

// NewEventPrinter returns a printer that writes to out in the format f.
func NewEventPrinter(f output.Format, out io.Writer) *EventPrinter {
	return &EventPrinter{output: f, out: out}
}

// Resume prepares p and request to continue the event stream on a new connection. It does nothing if no event
// has been printed yet.
func (p *EventPrinter) Resume(ctx context.Context, c *client.Conn, request *operatorv1.WatchEventsRequest) (err error) {
	if p.last != nil {
		p.reconnected, request.Limit = true, 0 // Print skips duplicates
		p.recorded, err = newestEvent(ctx, c)
	}
	return err
}

// classify reports whether e is new after a reconnect, and whether earlier events may have been lost. Sequence
// numbers differ between control nodes and restarts, so events recorded before the reconnect are compared by
// time. Later events are always new, because the control node's clock may be behind.
func (p *EventPrinter) classify(e *operatorv1.Event) (fresh, lost bool) {
	newer := e.GetTime().AsTime().After(p.last.GetTime().AsTime())
	if e.GetSequence() == p.last.GetSequence()+1 && newer {
		return true, false
	}
	fresh = newer || e.GetSequence() > p.recorded
	return fresh, fresh
}

func (p *EventPrinter) Print(m *operatorv1.WatchEventsResponse) error {
	events := make([]Event, 0, len(m.GetEvents())+1)
	if n := m.GetMissed(); n > 0 {
		events = append(events, Event{
			Kind: "missed", Message: output.Count(int(n), "event") + " dropped because the reader was too slow", Missed: n,
		})
	}
	for _, e := range m.GetEvents() {
		if p.reconnected {
			fresh, lost := p.classify(e)
			if !fresh {
				continue
			}
			if p.reconnected = false; lost {
				events = append(events, Event{Kind: "missed",
					Message: "control node change or prolonged disconnection: events after " +
						p.last.GetTime().AsTime().Format(time.RFC3339) + " may be missing"})
			}
		}
		p.last = e
		events = append(events, EventOf(e))
	}
	for _, e := range events {
		if err := p.event(e); err != nil {
			return err
		}
	}
	return nil
}

func EventOf(e *operatorv1.Event) Event {
	return Event{
		Sequence: e.GetSequence(), Time: e.GetTime().AsTime().Format(time.RFC3339), Kind: e.GetKind(),
		Subject: e.GetSubject(), Message: e.GetMessage(), Team: e.GetTeam(),
	}
}

// minEventTableWidth is the width of the narrowest terminal with room for the MESSAGE column. On a narrower one,
// each message has its own line.
const minEventTableWidth = 100

// event prints one event. The table has fixed column widths, because later rows are not known yet.
func (p *EventPrinter) event(e Event) error {
	const row = "%-20s  %-20s  %-21s  %s\n"
	switch p.output {
	case "json":
		return json.NewEncoder(p.out).Encode(e)
	case "yaml":
		if _, err := fmt.Fprintln(p.out, "---"); err != nil {
			return err
		}
		return p.output.Print(p.out, e)
	case "name":
		_, err := fmt.Fprintln(p.out, e.Kind)
		return err
	}
	if e.Team != "" && e.Team != e.Subject {
		e.Message = "team " + e.Team + ", " + e.Message
	}

	if width := terminal.Width(p.out); width > 0 && width < minEventTableWidth {
		text := fmt.Sprintf("%s %s %s\n  %s", e.Time, e.Kind, output.Printable(e.Subject), output.Printable(e.Message))
		_, err := fmt.Fprintln(p.out, strings.TrimSpace(text))
		return err
	}
	if !p.headerPrinted {
		p.headerPrinted = true
		fmt.Fprintf(p.out, row, "TIME", "KIND", "SUBJECT", "MESSAGE")
	}
	_, err := fmt.Fprintf(p.out, row, e.Time, e.Kind, output.Printable(e.Subject), output.Printable(e.Message))
	return err
}
