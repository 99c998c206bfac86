package config

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// The values of server.rollout.
const (
	maxWaves = 20
)

// rolloutSettings is the server.rollout section as written.
type rolloutSettings struct {
	strategy, onLittleTraffic option[string]
	waves                     option[[]string]
	maxWait                   option[time.Duration]
}

var rolloutSection = section[rolloutSettings]{
	form: "a mapping with strategy",
	keys: []key[rolloutSettings]{
		{name: "strategy", form: "all or waves", initial: "all", about: "whether all nodes switch to a new configuration at once, or more and more of them",
			read: func(r *reader, v value, s *rolloutSettings) {
				take(&s.strategy, v, func(v value) (string, bool) { return r.choice(v, []string{model.RolloutAll, model.RolloutWaves}) })
			}},
		{name: "waves", form: "list of numbers and percentages", initial: "[1, 10%, 50%, 100%]", about: "how many nodes have the new configuration in each wave; then all have it",
			read: func(r *reader, v value, s *rolloutSettings) { take(&s.waves, v, r.waves) }},
		{name: "max_wait", form: "time, 10s to 24h", initial: "10m", about: "how long a wave waits for enough traffic to compare the nodes",
			read: func(r *reader, v value, s *rolloutSettings) {
				take(&s.maxWait, v, func(v value) (time.Duration, bool) { return r.duration(v, 10*time.Second, 24*time.Hour) })
			}},
		{name: "on_little_traffic", form: "continue or stop", initial: "continue", about: "what follows `max_wait`: the next wave, or the old configuration on all nodes",
			read: func(r *reader, v value, s *rolloutSettings) {
				take(&s.onLittleTraffic, v, func(v value) (string, bool) {
					return r.choice(v, []string{model.OnLittleTrafficContinue, model.OnLittleTrafficStop})
				})
			}},
	},
}

// rollout reads server.rollout.
func (r *reader) rollout(v value) (*resourcev1.Rollout, bool) {
	before := r.errorCount()
	var s rolloutSettings
	if !rolloutSection.read(r, v, &s) || r.errorCount() != before {
		return nil, false
	}
	return &resourcev1.Rollout{
		Strategy: s.strategy.or(model.RolloutAll), Waves: s.waves.or(slices.Clone(model.DefaultWaves)),
		MaxWait: durationpb.New(s.maxWait.or(model.DefaultMaxWait)), OnLittleTraffic: s.onLittleTraffic.or(model.OnLittleTrafficContinue),
	}, true
}

// waves reads the sizes of waves.
func (r *reader) waves(v value) ([]string, bool) {
	var sizes []string
	before := r.errorCount()
	const form = `a number of nodes such as 1, or a percentage such as "10%"`
	ok := r.list(v, "a list such as [1, 10%, 50%, 100%]", func(item value) {
		text, ok := r.text(item, form)
		if !ok {
			return
		}
		if _, _, ok := model.ParseWave(text); !ok {
			r.errorf(item, "%s is not the size of a wave: write %s", quote(text), form)
			return
		}
		sizes = append(sizes, text)
	})
	if !ok || r.errorCount() != before || r.schema != nil {
		return nil, false
	}
	for i := 1; i < len(sizes); i++ {
		smaller, sharedBefore, _ := model.ParseWave(sizes[i-1])
		if next, shared, _ := model.ParseWave(sizes[i]); shared == sharedBefore && next <= smaller {
			r.errorf(v, "%s follows %s: write each wave larger than the one before", sizes[i], sizes[i-1])
			return nil, false
		}
	}
	if len(sizes) > maxWaves {
		r.errorf(v, "the list has more than %d waves", maxWaves)
		return nil, false
	}
	if len(sizes) == 0 {
		r.errorf(v, "the list is empty: write the size of each wave, or delete the key")
		return nil, false
	}
	return sizes, true
}
