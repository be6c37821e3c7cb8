package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/orlop/orlop/tests/harness"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// eachLine is given the columns of what is printed.
type eachLine func(columns []string)

func (look eachLine) Write(line []byte) (int, error) {
	look(strings.Fields(string(line)))
	return len(line), nil
}

// until runs groups up to the line that is enough.
func until(t *testing.T, store *harness.Store, groups string, enough func(kind string, hasSteps, hasFailures bool) bool) error {
	t.Helper()
	o, err := parse(append([]string{"-endpoints", store.Endpoint, "-for=5m", "-report-every=100ms"}, strings.Fields(groups)...), io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	ctx, end := context.WithCancel(t.Context())
	defer end()
	err = crowd(ctx, o, eachLine(func(columns []string) {
		if columns[0] != "second" && enough(columns[2], columns[4] != "NaN", columns[7] != "0") {
			end()
		}
	}))
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return errors.Join(errors.New("it has ended by itself"), err)
}

func connectTo(t *testing.T, store *harness.Store) *clientv3.Client {
	t.Helper()
	etcd, err := connect([]string{store.Endpoint}, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { etcd.Close() })
	return etcd
}

func TestEachKindMakesStepsAlsoOnAStoreThatItHasUsed(t *testing.T) {
	const groups = "get,clients=4,connections=2,keys=300,pause=10ms list,pause=10ms stream,pause=10ms put,pause=10ms lease watch"
	orlop := harness.StartOrlop(t)
	for _, store := range []*harness.Store{harness.StartEtcd(t), orlop, orlop} {
		have := map[string]bool{}
		if err := until(t, store, groups, func(kind string, hasSteps, _ bool) bool {
			if hasSteps {
				have[kind] = true
			}
			return len(have) == len(kinds)
		}); err != nil {
			t.Fatalf("steps of %v: %v", have, err)
		}
		if all, err := connectTo(t, store).Get(t.Context(), "/registry/", clientv3.WithPrefix()); err != nil || all.Count != 300 {
			t.Fatalf("it was not filled: %v", err)
		}
	}
}

func TestALeaseThatIsLostCounts(t *testing.T) {
	store := harness.StartOrlop(t)
	etcd := connectTo(t, store)
	if err := until(t, store, "lease", func(_ string, hasSteps, hasFailures bool) bool {
		if all, err := etcd.Leases(t.Context()); hasSteps && err == nil && len(all.Leases) > 0 {
			_, _ = etcd.Revoke(t.Context(), all.Leases[0].ID)
		}
		return hasFailures
	}); err != nil {
		t.Fatal(err)
	}
}

func TestAStoreOfOthersIsLeftAlone(t *testing.T) {
	store := harness.StartOrlop(t)
	if _, err := connectTo(t, store).Put(t.Context(), "/registry/pods/a", "1"); err != nil {
		t.Fatal(err)
	}
	err := until(t, store, "put", func(string, bool, bool) bool { return true })
	if err == nil || !strings.Contains(err.Error(), "keys of others") {
		t.Fatal(err)
	}
}

func TestWhatIsWrongWithAGroupIsSaid(t *testing.T) {
	for group, want := range map[string]string{
		"gets":              `no kind "gets"`,
		"get,client=2":      `"client=2" is no setting`,
		"get,pause=2":       `"pause=2" is no setting`,
		"get,keys=0":        "too small",
		"get,connections=2": "a client for each connection",
		"get,at=2":          "there are 1 endpoints",
	} {
		if _, err := parse([]string{group}, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: want an error with %q, got %v", group, want, err)
		}
	}
}
