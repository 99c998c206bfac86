package store

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// watchPrefix is the key prefix for each owner's latest watch. The key ends with the team's name, if any.
const watchPrefix = rolloutPrefix + "watch/@"

// Watches returns each owner's latest watch.
func (s *Store) Watches() ([]*storev1.Watch, error) {
	var all []*storev1.Watch
	for _, e := range s.Entries(watchPrefix) {
		m := &storev1.Watch{}
		if err := proto.Unmarshal(e.Value, m); err != nil {
			return nil, fmt.Errorf("read entry %q: %w", e.Key, err)
		}
		all = append(all, m)
	}
	return all, nil
}

// StartWatch replaces the watch of m's owner.
func (s *Store) StartWatch(ctx context.Context, m *storev1.Watch) error {
	for {
		err := s.putWatch(ctx, m.GetTeam(), m, s.Entry(watchPrefix+m.GetTeam()))
		if !errors.Is(err, ErrConflict) || !s.IsLeader() { // otherwise the previous watch has just ended
			return err
		}
	}
}

// ReplaceWatch replaces a watch with m, or removes it if m is nil. It returns [ErrConflict] unless the stored watch
// still equals previous.
func (s *Store) ReplaceWatch(ctx context.Context, m, previous *storev1.Watch) error {
	value, stored := s.Entry(watchPrefix+previous.GetTeam()), &storev1.Watch{}
	if proto.Unmarshal(value, stored) != nil || !proto.Equal(stored, previous) {
		return ErrConflict
	}
	return s.putWatch(ctx, previous.GetTeam(), m, value)
}

func (s *Store) putWatch(ctx context.Context, team string, m *storev1.Watch, previous []byte) error {
	value, err := proto.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode watch: %w", err)
	}
	return s.PutEntry(ctx, watchPrefix+team, value, previous)
}

// routeUseKey is the key of the record of the routes with recent traffic.
const routeUseKey = rolloutPrefix + "use"

// RouteUse returns the record of the routes with recent traffic, which is empty if none is stored.
func (s *Store) RouteUse() (*storev1.RouteUse, error) {
	m := &storev1.RouteUse{}
	if err := proto.Unmarshal(s.Entry(routeUseKey), m); err != nil {
		return nil, fmt.Errorf("read entry %q: %w", routeUseKey, err)
	}
	return m, nil
}

// PutRouteUse replaces the record of the routes with recent traffic.
func (s *Store) PutRouteUse(ctx context.Context, m *storev1.RouteUse) error {
	value, err := proto.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode route use: %w", err)
	}
	return s.PutEntry(ctx, routeUseKey, value, s.Entry(routeUseKey))
}
