package harness

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"
)

const (
	// TikvServerBin names the environment variable that holds the path of the TiKV server for tests
	// (tests/tikv/cmd/tikv-server).
	TikvServerBin = "ORLOP_TIKV_SERVER"
	// RealPD names the environment variable that holds the host:port of a real cluster's PD, to be used instead.
	RealPD = "ORLOP_TEST_PD"
)

// Tikv is the place of one store in a TiKV cluster.
type Tikv struct {
	// PD is the addresses that servers and commands are given, with commas between them.
	PD string
	// Admin is the address at which faults are asked for; see `tikv-server -explain`. A real cluster has one from
	// [StartTikvWithFaults] only.
	Admin string
	// Prefix is what all keys of the store begin with: a real cluster holds those of other tests too.
	Prefix string
	// realPD is where a real cluster's PD answers HTTP, with commas between its members.
	realPD string
	// server is the TiKV server for tests, if there is one.
	server *Store
}

func newTikv(pd string) *Tikv {
	return &Tikv{PD: pd, realPD: pd, Prefix: fmt.Sprintf("orlop-test/%016x/", rand.Uint64())}
}

// IsReal says whether it is TiKV itself.
func (tikv *Tikv) IsReal() bool { return tikv.realPD != "" }

// Flags are those by which a server or a command finds the store.
func (tikv *Tikv) Flags() []string {
	return []string{"--engine", "tikv", "--pd-endpoints", tikv.PD, "--key-prefix", tikv.Prefix}
}

// StartTikv starts a TiKV cluster for tests, in the memory of one process that ends with the test; unless [RealPD] names
// another one.
func StartTikv(t testing.TB) *Tikv {
	t.Helper()
	if pd := os.Getenv(RealPD); pd != "" {
		return newTikv(pd)
	}
	return StartTikvWithFaults(t)
}

// StartTikvWithFaults is [StartTikv] for who orders faults: a real cluster is reached through the TiKV server for tests.
// The flags are for that server.
func StartTikvWithFaults(t testing.TB, flags ...string) *Tikv {
	t.Helper()
	tikv := newTikv(os.Getenv(RealPD))
	arguments := append([]string{"--in-front-of", tikv.realPD}, flags...)
	if !tikv.IsReal() {
		// As in a large store, index and objects lie apart from the logs: they stay locked for a moment behind the commit of their batch.
		arguments = append(arguments, "--split", tikv.Prefix+"\x03")
	}
	process := prepare(t, &Store{kind: "tikv-server", binary: Binary(t, TikvServerBin), args: arguments})
	tikv.server = process
	process.Spawn()
	Eventually(t, "the TiKV server says where it is", func() bool {
		if !process.running() {
			t.Fatalf("the TiKV server ended at its start: %s", process.Log())
		}
		for line := range strings.Lines(process.Log()) {
			if json.Unmarshal([]byte(line), tikv) == nil && tikv.Admin != "" {
				return true
			}
		}
		return false
	})
	return tikv
}

// Kill takes away for good what [StartTikvWithFaults] has started.
func (tikv *Tikv) Kill() { tikv.server.Kill9() }

// StartTikvOfItsOwn is [StartTikv] for who would harm the other users of a real cluster: in its place comes [StartTikvCluster].
func StartTikvOfItsOwn(t testing.TB) *Tikv {
	t.Helper()
	if os.Getenv(RealPD) != "" {
		return StartTikvCluster(t).Tikv
	}
	return StartTikv(t)
}

// StopClock puts PD's clock so far ahead of its machine's, and so has it stand still for as long.
func (tikv *Tikv) StopClock(t testing.TB, length time.Duration) {
	t.Helper()
	const logicalBits = 18
	request := map[string]any{"tso": fmt.Sprint(time.Now().Add(length).UnixMilli() << logicalBits)}
	member, _, _ := strings.Cut(tikv.PD, ",")
	if err := askJSON("http://"+member+"/pd/api/v1/admin/reset-ts", request, nil); err != nil {
		t.Fatal(err)
	}
}

// On makes a server keep its data in a TiKV cluster, under a name of its own among those that do. The others reach it at
// a free port, which is returned.
func On(t testing.TB, tikv *Tikv, name string) (option Option, peer string) {
	t.Helper()
	peer = fmt.Sprintf("127.0.0.1:%d", FreePort(t))
	return Flags(append(tikv.Flags(), "--name", name, "--listen-peer-urls", "http://"+peer)...), peer
}
