package server

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// startFront starts a cluster with this many stores, which is taken for a real one, and a front of it.
func startFront(t *testing.T, stores int) (real, front *client) {
	t.Helper()
	real = start(t, Options{Stores: stores})
	return real, start(t, Options{Stores: 3, InFrontOf: real.server.PDAddr})
}

// getAt reads with what a client has learned earlier.
func (c *client) getAt(store tikvpb.TikvClient, region *kvrpcpb.Context, key string) (*kvrpcpb.GetResponse, error) {
	return store.KvGet(c.ctx, &kvrpcpb.GetRequest{Context: region, Key: []byte(key), Version: c.now()})
}

func TestWhatGoesThroughAFrontIsInTheClusterUnlessAFaultStopsIt(t *testing.T) {
	real, front := startFront(t, 1)
	front.put("a", "1")
	if response := real.get("a", real.now()); string(response.Value) != "1" {
		t.Errorf("without a fault: %v", response)
	}
	for kind, executed := range map[string]bool{"refuse": false, "lose": true} {
		front.admin("/inject?method=KvPrewrite&kind=" + kind)
		if _, err := front.prewrite(kind, "1", front.now()); status.Code(err) != codes.Unavailable {
			t.Errorf("%s: %v", kind, err)
		}
		if locked := real.get(kind, real.now()).Error.GetLocked() != nil; locked != executed {
			t.Errorf("%s: executed is %v", kind, locked)
		}
	}
}

func TestAFrontSplitsForRealAndStopsAStoreForItsOwnClientsOnly(t *testing.T) {
	real, front := startFront(t, 1)
	front.put("a", "1")
	front.put("z", "2")
	right := front.admin("/split?key=m")
	if right != real.admin("/region?key=z") || right == real.admin("/region?key=a") {
		t.Fatalf("region %s is none of its own: %s", right, real.admin("/regions"))
	}
	front.admin("/stop?region=" + right)
	store, region := front.at("z")
	if _, err := front.getAt(store, region, "z"); status.Code(err) != codes.Unavailable {
		t.Errorf("from the store that was stopped: %v", err)
	}
	if left, other := front.get("a", front.now()), real.get("z", real.now()); string(left.Value)+string(other.Value) != "12" {
		t.Errorf("the other region: %v; for another client: %v", left, other)
	}
	front.admin("/transfer?region=" + right)
	if response := front.get("z", front.now()); string(response.Value) != "2" {
		t.Errorf("from the next store: %v", response)
	}
}

func TestWhoIsToldOfANewLeaderStaysBehindTheFront(t *testing.T) {
	real, front := startFront(t, 3)
	front.put("a", "1")
	for name, moves := range map[string]*client{"the cluster": real, "the front": front} {
		store, region := front.at("a")
		moves.admin("/transfer?region=" + moves.admin("/region?key=a"))
		response, err := front.getAt(store, region, "a")
		must(t, err)
		if region.Peer = response.RegionError.GetNotLeader().GetLeader(); region.Peer == nil {
			t.Fatalf("moved in %s, and the former leader says: %v", name, response)
		}
		front.admin("/clear")
		response, err = front.getAt(front.store(region.Peer), region, "a")
		if counts := front.admin("/counts"); string(response.GetValue()) != "1" || !strings.Contains(counts, `"KvGet":1`) {
			t.Errorf("moved in %s: %v, %v, counts %s", name, response, err, counts)
		}
	}
}

func TestAFrontWaitsForTheClockOrSaysThatItDoesNot(t *testing.T) {
	_, front := startFront(t, 1)
	before := front.now()
	front.admin("/advance?ms=50")
	if moved := front.now()/logicalMax - before/logicalMax; moved < 49 {
		t.Errorf("PD's clock has moved by %d ms", moved)
	}
	response, err := http.Get("http://" + front.server.AdminAddr + "/advance?ms=3600000")
	must(t, err)
	must(t, response.Body.Close())
	if response.StatusCode != http.StatusBadRequest {
		t.Errorf("an hour is answered with %s", response.Status)
	}
}

func TestAClockThatStandsMovesWhenPDIsToldToAndNeverBack(t *testing.T) {
	real, front := startFront(t, 1)
	real.admin("/stand?ms=3600000")
	stands := int64(real.now() / logicalMax)
	front.admin("/advance?ms=5")
	for _, step := range []struct{ to, expected int64 }{{-1000, 0}, {250, 250}, {100, 250}} {
		request := fmt.Appendf(nil, `{"tso":"%d"}`, timestampAt(stands+step.to))
		_, err := askHTTP(front.ctx, http.MethodPost, "http://"+front.server.PDAddr+resetPath, request)
		if refused := err != nil && strings.Contains(err.Error(), isFurther); refused != (step.to < step.expected) {
			t.Errorf("told to be %d ms further: %v", step.to, err)
		}
		if moved := int64(real.now()/logicalMax) - stands; moved != step.expected {
			t.Errorf("told to be %d ms further, it is %d", step.to, moved)
		}
	}
}
