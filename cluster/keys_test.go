package cluster

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/gossiptest"
)

// startReceivers starts n members with a receiver each.
func startReceivers(w *testNetwork, n int) (all []*Cluster, boxes []*receiver) {
	for i := 1; i <= n; i++ {
		box := newReceiver()
		boxes = append(boxes, box)
		all = append(all, w.start(i, seeds(1), box.configure))
	}
	return all, boxes
}

func TestKeyRotationKeepsDelivery(t *testing.T) {
	inNetwork(t, func(t *testing.T, w *testNetwork) {
		all, boxes := startReceivers(w, 4)
		next := bytes.Repeat([]byte{2}, 32)
		measure(t, 10*time.Second, all, "all members are alive", func(c *Cluster) bool { return countAlive(c) == len(all) })
		// One member at a time takes each step: add, use, remove.
		for step, keys := range [][][]byte{{key, next}, {next, key}, {next}} {
			for i, c := range all {
				if err := c.SetKeys(keys); err != nil {
					t.Fatal(err)
				}
				text := string(rune('a'+step)) + string(rune('a'+i))
				publish(t, all[3], text)
				time.Sleep(5 * time.Second)
				for b, box := range boxes[:3] {
					if box.count("node n4 1 "+text) != 1 {
						t.Errorf("step %d at member %d: member %d does not get the message", step, i+1, b+1)
					}
				}
			}
			for _, m := range all[0].Members() {
				if m.KeyFingerprint != keyFingerprint(keys[0]) {
					t.Errorf("step %d: %s is seen to use another key", step, m.Name)
				}
			}
		}
		if n := w.log.count("member is dead"); n > 0 {
			t.Errorf("%d members were falsely reported dead", n)
		}
		outsider := w.start(9, seeds(1)) // with the old key
		time.Sleep(30 * time.Second)
		if countAlive(outsider) != 1 || countAlive(all[0]) != 4 {
			t.Errorf("a member with only the old key sees %d members, and another one sees %d", countAlive(outsider), countAlive(all[0]))
		}
		// The member was disconnected, and gets the new key from a control node.
		if err := outsider.SetKeys([][]byte{next}); err != nil {
			t.Fatal(err)
		}
		measure(t, 30*time.Second, append(all, outsider), "all members and the late one are alive", func(c *Cluster) bool {
			return countAlive(c) == 5
		})
	})
}

func TestSetKeysRejectsInvalidKeys(t *testing.T) {
	gossiptest.Run(t, func(t *testing.T) {
		a := newTestNetwork(t).start(1)
		for _, keys := range [][][]byte{nil, {key[:16]}, {key, nil}} {
			if a.SetKeys(keys) == nil {
				t.Errorf("%d keys are accepted", len(keys))
			}
		}
	})
}

// Members of a network with packet loss take each step in random order and at random times. All members must
// stay alive in all lists.
func TestKeyRotationLosesNoMember(t *testing.T) {
	inNetwork(t, func(t *testing.T, w *testNetwork) {
		all, _ := startReceivers(w, 10)
		measure(t, 20*time.Second, all, "all members are alive", func(c *Cluster) bool { return countAlive(c) == len(all) })
		w.network.SetLoss(0.02)
		random := rand.New(rand.NewPCG(1, 2))
		next := bytes.Repeat([]byte{2}, 32)
		for step, keys := range [][][]byte{{key, next}, {next, key}, {next}} {
			for _, i := range random.Perm(len(all)) {
				time.Sleep(time.Duration(random.Int64N(int64(3 * time.Second))))
				if err := all[i].SetKeys(keys); err != nil {
					t.Fatal(err)
				}
				for j, c := range all {
					if countAlive(c) != len(all) {
						t.Fatalf("step %d at member %d: member %d sees %d of %d", step, i+1, j+1, countAlive(c), len(all))
					}
				}
			}
		}
		if n := w.log.count("member is dead"); n > 0 {
			t.Errorf("%d members were falsely reported dead", n)
		}
	})
}

// A member was stopped during a key rotation. It gets the new key shortly after its start. Without a new key,
// it joins with the stored one after the delay.
func TestJoinDelayWaitsForNewerKeys(t *testing.T) {
	inNetwork(t, func(t *testing.T, w *testNetwork) {
		a := w.start(1)
		next := bytes.Repeat([]byte{2}, 32)
		if err := a.SetKeys([][]byte{next}); err != nil {
			t.Fatal(err)
		}
		late := w.start(2, seeds(1), func(o *Options) { o.JoinDelay = 10 * time.Second })
		time.Sleep(9 * time.Second)
		if err := late.SetKeys([][]byte{next}); err != nil {
			t.Fatal(err)
		}
		if n := w.log.count("a different gossip key"); n > 0 {
			t.Errorf("it tried to join %d times with the old key", n)
		}
		late.SetSeeds([]string{host(1)})
		measure(t, 500*time.Millisecond, []*Cluster{a, late}, "both members are alive", func(c *Cluster) bool { return countAlive(c) == 2 })
		alone := w.start(3, func(o *Options) { o.JoinDelay, o.Seeds, o.Keys = 10*time.Second, []string{host(1)}, [][]byte{next} })
		time.Sleep(9 * time.Second)
		if countAlive(alone) != 1 {
			t.Error("the member joined before the delay was over")
		}
		measure(t, 5*time.Second, []*Cluster{a, late, alone}, "all members are alive", func(c *Cluster) bool { return countAlive(c) == 3 })
	})
}
