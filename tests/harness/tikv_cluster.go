package harness

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	// RealPDBin names the environment variable that holds the path of the real `pd-server`.
	RealPDBin = "ORLOP_TEST_PD_BIN"
	// RealTikvBin names the environment variable that holds the path of the real `tikv-server`.
	RealTikvBin = "ORLOP_TEST_TIKV_BIN"

	replicas = 3
	// TikvSettings are TiKV's own, its times for elections too, but for what three stores on one machine have no room for.
	TikvSettings = `
[storage]
reserve-space = "0"
reserve-raft-space = "0"
block-cache.capacity = "256MiB"
[raftstore]
capacity = "10GiB"
[rocksdb]
max-open-files = 256
[raftdb]
max-open-files = 256
`
)

// TikvCluster is the real PD and the real TiKV, three processes of each, which a test can kill and start again.
type TikvCluster struct {
	*Tikv
	// Members are those of PD, Stores the TiKVs.
	Members, Stores []*Store
}

// Region is what PD says of one.
type Region struct {
	ID      int    `json:"id"`
	Start   string `json:"start_key"`
	Leader  Peer   `json:"leader"`
	Peers   []Peer `json:"peers"`
	Pending []Peer `json:"pending_peers"`
}

// Peer is a replica of a region.
type Peer struct {
	Store int    `json:"store_id"`
	Role  string `json:"role_name"`
}

// StartTikvCluster returns when every region has three replicas. It skips the test unless the programs are named: no
// registry has them.
func StartTikvCluster(t testing.TB) *TikvCluster {
	t.Helper()
	if os.Getenv(RealPDBin) == "" && os.Getenv(RealTikvBin) == "" {
		t.Skipf("it needs the real pd-server and tikv-server: name them in %s and %s", RealPDBin, RealTikvBin)
	}
	c := &TikvCluster{Members: startPD(t)}
	var addresses []string
	for _, member := range c.Members {
		addresses = append(addresses, member.Addr())
	}
	c.Tikv = newTikv(strings.Join(addresses, ","))
	for range replicas {
		c.Stores = append(c.Stores, startTikvStore(t, c.PD))
	}
	c.AwaitReplicas(t)
	return c
}

func freeAddress(t testing.TB) string { return fmt.Sprintf("127.0.0.1:%d", FreePort(t)) }

func startPD(t testing.TB) (members []*Store) {
	var all []string
	for number := range replicas {
		all = append(all, fmt.Sprintf("pd-%d=http://%s", number, freeAddress(t)))
	}
	for _, member := range all {
		name, peer, _ := strings.Cut(member, "=")
		url := "http://" + freeAddress(t)
		process := prepare(t, &Store{Endpoint: url, kind: name, binary: Binary(t, RealPDBin), exitsOn: exitsOnSignal, args: []string{
			"--name", name, "--data-dir", "data", "--client-urls", url, "--peer-urls", peer, "--initial-cluster", strings.Join(all, ","),
		}})
		process.Spawn()
		members = append(members, process)
	}
	return members
}

func startTikvStore(t testing.TB, pd string) *Store {
	settings := filepath.Join(t.TempDir(), "tikv.toml")
	if err := os.WriteFile(settings, []byte(TikvSettings), 0o644); err != nil {
		t.Fatal(err)
	}
	address := freeAddress(t)
	process := prepare(t, &Store{Endpoint: address, kind: "tikv", binary: Binary(t, RealTikvBin), exitsOn: exitsOnSignal, args: []string{
		"--pd-endpoints", pd, "--addr", address, "--status-addr", freeAddress(t), "--data-dir", "data", "--config", settings,
	}})
	process.Spawn()
	return process
}

// AwaitReplicas returns when every region has a leader, and three voters that keep up with it.
func (c *TikvCluster) AwaitReplicas(t testing.TB) {
	t.Helper()
	lacks := func(region Region) bool {
		learns := slices.ContainsFunc(region.Peers, func(peer Peer) bool { return peer.Role != "Voter" })
		return region.Leader.Store == 0 || len(region.Peers) != replicas || len(region.Pending) > 0 || learns
	}
	Eventually(t, "every region of TiKV has its replicas", func() bool {
		var all struct{ Regions []Region }
		return c.AskPD("regions", nil, &all) == nil && len(all.Regions) > 0 && !slices.ContainsFunc(all.Regions, lacks)
	})
}

// LeaderOfPD returns the member that leads, once one does.
func (c *TikvCluster) LeaderOfPD(t testing.TB) *Store {
	t.Helper()
	var leader struct{ Name string }
	Eventually(t, "a member leads PD", func() bool { return c.AskPD("leader", nil, &leader) == nil && leader.Name != "" })
	return c.Members[slices.IndexFunc(c.Members, func(member *Store) bool { return member.kind == leader.Name })]
}

// AskPD calls the HTTP API of a real PD, at the first member that answers: a POST where there is a request, else a GET.
// Request and answer are JSON, and may be nil.
func (tikv *Tikv) AskPD(path string, request, answer any) (err error) {
	for member := range strings.SplitSeq(tikv.realPD, ",") {
		if err = askJSON("http://"+member+"/pd/api/v1/"+path, request, answer); err == nil {
			break
		}
	}
	return err
}

func askJSON(url string, request, answer any) error {
	method, body := http.MethodGet, &strings.Builder{}
	if request != nil {
		method = http.MethodPost
		if err := json.NewEncoder(body).Encode(request); err != nil {
			return err
		}
	}
	call, err := http.NewRequest(method, url, strings.NewReader(body.String()))
	if err != nil {
		return err
	}
	response, err := (&http.Client{Timeout: time.Minute}).Do(call)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(io.LimitReader(response.Body, 1<<10))
		return fmt.Errorf("%s %s: %s: %s", method, url, response.Status, strings.TrimSpace(string(reason)))
	}
	return json.NewDecoder(response.Body).Decode(&answer)
}
