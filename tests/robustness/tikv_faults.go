package robustness

import (
	"context"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/traffic"

	"github.com/orlop/orlop/tests/harness"
)

// PD and TiKV need the processor for what they are asked.
const askAgainAfter = 200 * time.Millisecond

// realCluster has the faults of a real TiKV. What is struck stays away until the fleet works without it, and the time until then is printed.
type realCluster struct {
	*harness.TikvCluster
}

func (c realCluster) killAStore(r *run) {
	store := c.storeOfTheLeadersLog(r)
	store.Kill9()
	r.awaitWrites("a store of TiKV was killed")
	store.Spawn()
	c.AwaitReplicas(r.T)
}

func (c realCluster) stopAStore(r *run) {
	store := c.storeOfTheLeadersLog(r)
	store.Signal(syscall.SIGSTOP)
	r.awaitWrites("a store of TiKV fell asleep")
	store.Signal(syscall.SIGCONT)
	c.AwaitReplicas(r.T)
}

// killAStoreAndTheLeader is the end of a machine that has both.
func (c realCluster) killAStoreAndTheLeader(r *run) {
	leader, _ := r.fleet.leader()
	store := c.storeOfTheLeadersLog(r)
	store.Kill9()
	leader.Kill9()
	r.awaitWrites("a store of TiKV and the fleet's leader were killed")
	leader.Restart()
	store.Spawn()
	c.AwaitReplicas(r.T)
}

// strikeAStoreOfObjects ends one that leads the region of some pods and no other: all else is to go on before TiKV has elected.
func (c realCluster) strikeAStoreOfObjects(fault string, strike, mend func(*harness.Store)) func(*run) {
	return func(r *run) {
		objects := c.Prefix + "\x04" + pods
		store := c.leadAlone(r, objects+"a", objects+"n")
		strike(store)
		since := time.Now()
		harness.Eventually(r.T, "a server has found the region", r.fleet.leavesARegionOut)
		r.Logf("a store of objects %s: its region was found after %v", fault, time.Since(since).Round(100*time.Millisecond))
		r.awaitWrites("the region was found")
		harness.Eventually(r.T, "the region is used at its next leader", func() bool { return !r.fleet.leavesARegionOut() })
		r.Logf("it was used again %v after the fault", time.Since(since).Round(100*time.Millisecond))
		mend(store)
		c.AwaitReplicas(r.T)
	}
}

// leadAlone makes a region of the keys between two, and returns a store that leads no other of the fleet's.
// PD moves no leader from then on.
func (c realCluster) leadAlone(r *run, from, to string) *harness.Store {
	harness.Eventually(r.T, "PD's schedulers pause", func() bool {
		return c.AskPD("schedulers/all", map[string]any{"delay": time.Hour.Seconds()}, nil) == nil
	})
	r.splitRealRegion(from)
	r.splitRealRegion(to)
	alone := r.regionOf(from)
	other := alone.Peers[slices.IndexFunc(alone.Peers, func(peer harness.Peer) bool { return peer.Store != alone.Leader.Store })]
	for _, key := range []string{c.Prefix, to} {
		moved := func(region harness.Region) bool { return region.Leader.Store == other.Store }
		r.operate(key, "transfer-leader", moved, func(region harness.Region) operator {
			return operator{"region_id": region.ID, "to_store_id": other.Store}
		})
	}
	return c.storeThatLeads(r, from)
}

// replacePDsLeader is what an upgrade of PD begins with.
func (c realCluster) replacePDsLeader(r *run) {
	harness.Eventually(r.T, "PD's leader resigns", func() bool { return c.AskPD("leader/resign", struct{}{}, nil) == nil })
	r.awaitWrites("PD's leader resigned")
}

func (c realCluster) killPDsLeader(r *run) {
	leader := c.LeaderOfPD(r.T)
	leader.Kill9()
	r.awaitWrites("PD's leader was killed")
	leader.Spawn()
}

func (c realCluster) stopPDsLeader(r *run) {
	leader := c.LeaderOfPD(r.T)
	leader.Signal(syscall.SIGSTOP)
	r.awaitWrites("PD's leader fell asleep")
	leader.Signal(syscall.SIGCONT)
}

func (c realCluster) killAll(r *run) {
	all := slices.Concat(c.Members, c.Stores)
	for _, process := range all {
		process.Kill9()
	}
	for _, process := range all {
		process.Spawn()
	}
	r.awaitWrites("all of PD and TiKV were killed and started again")
	c.AwaitReplicas(r.T)
}

// storeOfTheLeadersLog returns the store that nobody can do without: it leads the region with the log of partition 0.
func (c realCluster) storeOfTheLeadersLog(r *run) *harness.Store {
	return c.storeThatLeads(r, c.Prefix+"\x02\x00\x00\x00\x00\xff")
}

func (c realCluster) storeThatLeads(r *run, key string) *harness.Store {
	var found struct{ Store struct{ Address string } }
	harness.Eventually(r.T, "PD says where a store is", func() bool {
		return c.AskPD(fmt.Sprint("store/", r.regionOf(key).Leader.Store), nil, &found) == nil
	})
	return c.Stores[slices.IndexFunc(c.Stores, func(store *harness.Store) bool { return store.Addr() == found.Store.Address })]
}

// moveRealRegion has a region begin at the key and gives it another leader, where there are several stores. Now and then
// it is merged again.
func (r *run) moveRealRegion(key string) {
	r.splitRealRegion(key)
	if before := r.regionOf(key); len(before.Peers) > 1 {
		moved := func(region harness.Region) bool { return region.Leader.Store != before.Leader.Store }
		r.operate(key, "transfer-leader", moved, func(region harness.Region) operator {
			return operator{"region_id": region.ID, "to_store_id": region.Peers[rand.IntN(len(region.Peers))].Store}
		})
	}
	if r.random.Intn(3) == 0 {
		merged := func(region harness.Region) bool { return !beginsAt(region, key) }
		r.operate(key, "merge-region", merged, func(region harness.Region) operator {
			// The one before it comes first. Without an answer PD refuses, and is asked again.
			var beside struct{ Regions [2]harness.Region }
			_ = r.fleet.tikv.AskPD(fmt.Sprint("regions/sibling/", region.ID), nil, &beside)
			return operator{"source_region_id": region.ID, "target_region_id": beside.Regions[0].ID}
		})
	}
}

func (r *run) splitRealRegion(key string) {
	begins := func(region harness.Region) bool { return beginsAt(region, key) }
	r.operate(key, "split-region", begins, func(region harness.Region) operator {
		return operator{"region_id": region.ID, "policy": "usekey", "keys": []string{regionKey(key)}}
	})
}

func beginsAt(region harness.Region, key string) bool {
	return strings.EqualFold(region.Start, regionKey(key))
}

// operator is what PD is asked to do with a region.
type operator map[string]any

// operate asks PD for something until it has happened to the key's region: PD refuses while it has other plans for that.
func (r *run) operate(key, name string, done func(harness.Region) bool, of func(harness.Region) operator) {
	r.Helper()
	var refusal string
	harness.Eventually(r.T, "PD has carried out "+name, func() bool {
		region := r.regionOf(key)
		if done(region) {
			return true
		}
		request := of(region)
		request["name"] = name
		if err := r.fleet.tikv.AskPD("operators", request, nil); err != nil && err.Error() != refusal {
			refusal = err.Error()
			r.Logf("%s is refused: %s", name, refusal)
		}
		r.pause(askAgainAfter)
		return false
	})
}

func (r *run) regionOf(key string) (region harness.Region) {
	harness.Eventually(r.T, "PD knows who leads a region", func() bool {
		return r.fleet.tikv.AskPD("region/key/"+regionKey(key)+"?format=hex", nil, &region) == nil && region.Leader.Store != 0
	})
	return region
}

// regionKey is a key as PD's API takes it: in TiKV's memcomparable format, as hex digits.
func regionKey(key string) string {
	const group = 8
	var encoded []byte
	for at := 0; at <= len(key); at += group {
		var part [group]byte
		padding := group - copy(part[:], key[at:])
		encoded = append(append(encoded, part[:]...), byte(0xff-padding))
	}
	return hex.EncodeToString(encoded)
}

// awaitWrites returns when each server that runs has taken a write and read the newest, and says how
// long after an event that was.
func (r *run) awaitWrites(event string) {
	r.Helper()
	since := time.Now()
	for _, m := range r.fleet.members {
		if m.Running() {
			r.awaitWriteThrough(m, event)
		}
	}
	r.Logf("%s: all servers served again after %v", event, time.Since(since).Round(100*time.Millisecond))
}

func (r *run) awaitWriteThrough(m *member, event string) {
	r.Helper()
	c, err := r.clients.NewClient([]string{m.Endpoint})
	if err != nil {
		r.Fatal(err)
	}
	defer c.Close()
	harness.Eventually(r.T, fmt.Sprintf("%s serves after %s", m.name, event), func() bool {
		ctx, cancel := context.WithTimeout(r.ctx, traffic.RequestTimeout)
		defer cancel()
		if _, err := c.Put(ctx, "again", strconv.Itoa(r.ids.NewRequestID())); err != nil {
			return false
		}
		// It waits for what any partition has begun before.
		_, err := c.Get(ctx, "again")
		return err == nil
	})
}
