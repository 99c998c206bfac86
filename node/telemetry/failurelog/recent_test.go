package failurelog

import (
	"fmt"
	"testing"
	"time"
)

func TestRecentKeepsTheLatestOfEachKind(t *testing.T) {
	var r Recent
	begun := time.Now()
	r.Add(&Request{ID: "other", Begun: begun}, false)
	for i := range recentSize + 10 {
		r.Add(&Request{ID: fmt.Sprint(i), Begun: begun.Add(time.Duration(i))}, true)
	}
	if r.Find("other") == nil || r.Find("9") != nil || r.Find("10") == nil || r.Find(fmt.Sprint(recentSize+9)) == nil {
		t.Error("the latest requests of each kind are not kept, or older ones are")
	}
	if ofClients, others := r.Latest(3); len(ofClients) != 3 || ofClients[0].ID != fmt.Sprint(recentSize+9) ||
		ofClients[2].ID != fmt.Sprint(recentSize+7) || len(others) != 1 {
		t.Errorf("the latest are %v and %v", ofClients, others)
	}
	again := &Request{ID: "other", Begun: begun.Add(time.Second), Status: 502}
	r.Add(again, false)
	if r.Find("other") != again {
		t.Error("of two requests with the same ID, the older one is found")
	}
}
