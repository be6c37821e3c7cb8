package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// tikv is the TiKV cluster that the servers of a fleet share: the one for tests, in memory. With ORLOP_TEST_PD
// it is a real one, of which only the address is known.
type tikv struct {
	binary string
	logDir string
	pd     string
	// admin is where faults are ordered. A real cluster has none.
	admin string
	// prefix is of this run alone: a real cluster holds the keys of earlier ones.
	prefix  string
	process *Process
}

// start returns when PD's address is known.
func (t *tikv) start(ctx context.Context) error {
	t.prefix = fmt.Sprintf("orlop-test/%016x/", rand.Uint64())
	if t.pd = os.Getenv("ORLOP_TEST_PD"); t.pd != "" {
		return nil
	}
	const name = "tikv"
	logPath := filepath.Join(t.logDir, name+".log")
	var err error
	// As in a large store, index and objects lie apart from the logs.
	if t.process, err = StartProcess(name, t.logDir, t.binary, []string{"--split", t.prefix + "\x03"}, nil); err != nil {
		return err
	}
	return Poll(ctx, "TiKV says where it is", t.process.Err, func(context.Context) error {
		content, err := os.ReadFile(logPath)
		if err != nil {
			return err
		}
		for line := range strings.SplitSeq(string(content), "\n") {
			var addresses struct{ PD, Admin string }
			if json.Unmarshal([]byte(line), &addresses) == nil && addresses.PD != "" {
				t.pd, t.admin = addresses.PD, addresses.Admin
				return nil
			}
		}
		return errors.New("it has not printed an address")
	})
}

// TakesFaults says whether the engine is one that can be made to fail.
func (s *Store) TakesFaults() bool { return s.engine != nil && s.engine.admin != "" }

// TakeRegionDown has the objects between two keys lie in a region of their own, which has no leader until [Store.MendRegions].
func (s *Store) TakeRegionDown(ctx context.Context, from, to string) error {
	objects := s.engine.prefix + "\x04"
	for _, key := range []string{from, to} {
		if _, err := s.engine.order(ctx, "split", url.Values{"key": {objects + key}}); err != nil {
			return err
		}
	}
	region, err := s.engine.order(ctx, "region", url.Values{"key": {objects + from}})
	if err != nil {
		return err
	}
	for _, method := range []string{"KvPrewrite", "KvBatchRollback", "KvBatchGet"} {
		fault := url.Values{"method": {method}, "kind": {"notleader"}, "region": {region}, "count": {"1000000"}}
		if _, err := s.engine.order(ctx, "inject", fault); err != nil {
			return err
		}
	}
	return nil
}

// DelayCommits has each commit take so much longer, until [Store.MendRegions].
func (s *Store) DelayCommits(ctx context.Context, delay time.Duration) error {
	ms := strconv.FormatInt(delay.Milliseconds(), 10)
	_, err := s.engine.order(ctx, "inject", url.Values{"method": {"KvPrewrite"}, "kind": {"delay"}, "ms": {ms}, "count": {"1000000"}})
	return err
}

// MendRegions ends all faults of the engine.
func (s *Store) MendRegions(ctx context.Context) error {
	_, err := s.engine.order(ctx, "clear", nil)
	return err
}

// order asks for one of the things that `tikv-server -explain` lists.
func (t *tikv) order(ctx context.Context, what string, values url.Values) (string, error) {
	return get(ctx, http.DefaultClient, "http://"+t.admin+"/"+what+"?"+values.Encode())
}

// get returns what a page says.
func get(ctx context.Context, client *http.Client, url string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("GET %s: %s", url, response.Status)
	}
	content, err := io.ReadAll(response.Body)
	return string(content), err
}
