package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func (o *operator) WatchEvents(
	request *operatorv1.WatchEventsRequest, stream grpc.ServerStreamingServer[operatorv1.WatchEventsResponse],
) error {
	j := o.control.Journal
	events, last := j.Recent(int(request.GetLimit()))
	if team := teamOf(stream.Context()); team != "" && request.GetLimit() > 0 { // apply the limit to the team's events only
		events, last = j.Recent(0)
		events = keep(events, func(e journal.Event) bool { return e.Team == team })
		events = events[max(0, len(events)-int(request.GetLimit())):]
	}
	if err := sendEvents(stream, events, 0); err != nil || !request.GetFollow() {
		return err
	}
	for {
		changed := j.Changed()
		events, missed := j.After(last)
		if err := sendEvents(stream, events, missed); err != nil {
			return err
		}
		last += missed + uint64(len(events))
		select {
		case <-changed:
		case <-o.control.StreamsEnded():
			return fleet.ErrClosed
		case <-stream.Context().Done():
			return context.Cause(stream.Context())
		}
	}
}

// sendEvents blocks until the caller has read the events. A slow caller misses any events that the journal
// evicts in the meantime.
func sendEvents(stream grpc.ServerStreamingServer[operatorv1.WatchEventsResponse], events []journal.Event, missed uint64) error {
	rows := make([]*operatorv1.Event, 0, len(events))
	for _, e := range events {
		rows = append(rows, &operatorv1.Event{
			Sequence: e.Sequence, Time: timestamppb.New(e.Time), Kind: string(e.Kind), Subject: e.Subject, Message: e.Message,
			Team: e.Team,
		})
	}
	return sendRows(rows, func(part []*operatorv1.Event) error {
		err := stream.Send(&operatorv1.WatchEventsResponse{Events: part, Missed: missed})
		missed = 0
		return err
	})
}
