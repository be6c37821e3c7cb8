// Package apiserver runs Kubernetes' own storage suite against Orlop: the tests of k8s.io/apiserver/pkg/storage/etcd3, and those
// of cacher/delegator, which has kube-apiserver's watch cache in front of the store.
//
// The suite starts its etcd in one package, etcd3/testserver. The test here takes the release that go.mod names out of
// Go's module cache, puts the folder testserver of this module in the place of that package, and runs the suite as it
// is otherwise, but for the places where it gives a busy machine too little time (see patient). Every test of it that
// passes on etcd has to pass: a skip counts as a failure (but see notForEtcd), and so does a run in which the tests that
// the suite is about are missing.
//
// ORLOP_BIN holds the path of the binary. The copy is made in <target>/apiserver-suite, where <target> is
// ORLOP_TARGET_DIR when that is set and the repository's own target folder otherwise.
package apiserver

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

const (
	storePackage = "./pkg/storage/etcd3"
	cachePackage = "./pkg/storage/cacher/delegator"

	binaryVariable = "ORLOP_BIN"
	fleetVariable  = "ORLOP_FLEET_BIN"
	targetVariable = "ORLOP_TARGET_DIR"

	// splits lie among the keys that the suite uses.
	splits = "/pods/,/pods/f,/pods/second"

	// The suite takes about a minute once it is built; the rest is room for a machine that is busy with other tests.
	suiteTimeout = 25 * time.Minute
	// Room for building the suite and reporting on it within the time that this test has.
	closingTime = 3 * time.Minute
)

// landmarks are tests of the suite that must have run, one for each part of the store. With the release they may have to
// change, and then the reader learns that something moved.
var landmarks = []string{
	"etcd3.TestCreate",
	"etcd3.TestGetListRecursivePrefix",
	"etcd3.TestGuaranteedUpdate",
	"etcd3.TestCreateWithTTL",
	"etcd3.TestWatch/ProgressNotify",
	"etcd3.TestWatch/RangeStream=true/WatchSemantics",
	"etcd3.TestCompact",
	"delegator.TestOptimisticConcurrency/ConsistentGetFromCache=true",
	"delegator.TestCorrectness/ConsistentGetFromCache=true",
}

// notForEtcd are skipped whatever the server: the table of RunTestWatchResync expects nothing of etcd for them, or that of
// RunTestList nothing of the cache.
var notForEtcd = []string{
	"delegator.TestLists/ListFromCacheSnapshot=false/List/test_List_with_limit_at_resource_version_0",
	"delegator.TestLists/ListFromCacheSnapshot=false/List/test_List_with_limit_at_resource_version_0_match=NotOlderThan",
	"delegator.TestLists/ListFromCacheSnapshot=true/List/test_List_with_limit_at_resource_version_0",
	"delegator.TestLists/ListFromCacheSnapshot=true/List/test_List_with_limit_at_resource_version_0_match=NotOlderThan",
	"etcd3.TestWatch/WatchResync/compact=0/allowWatchBookmarks=true,_sendInitialEvents=true,_RV=beforeResync",
	"etcd3.TestWatch/WatchResync/compact=0/allowWatchBookmarks=false,_sendInitialEvents=true,_RV=beforeResync",
	"etcd3.TestWatch/WatchResync/compact=0/indexed_field_selector,_allowWatchBookmarks=true,_sendInitialEvents=true,_RV=beforeResync",
}

// TestStorageSuite runs the whole suite and fails with the output of every test that failed.
func TestStorageSuite(t *testing.T) {
	check(t, []string{storePackage + "/...", cachePackage}, map[string]string{binaryVariable: program(t, binaryVariable)})
}

// TestStorageSuiteOnAFleet runs it against two servers on TiKV, of which the one that is asked does not lead and owns
// nothing, with the keys in several partitions.
func TestStorageSuiteOnAFleet(t *testing.T) {
	check(t, []string{storePackage, cachePackage}, map[string]string{
		binaryVariable: program(t, fleetVariable),
		"FLEET_ORLOP":  program(t, binaryVariable),
		"FLEET_SPLITS": splits,
		"FLEET_OWNERS": "leader",
		"FLEET_PD":     os.Getenv("ORLOP_TEST_PD"),
	})
}

func check(t *testing.T, packages []string, environment map[string]string) {
	t.Helper()
	copied := prepare(t)
	run := runSuite(t, copied, packages, environment)
	t.Logf("%d tests passed, %d failed, %d were skipped, in %v", run.passed, len(run.failed), len(run.skipped), run.took)
	for _, name := range run.skipped {
		if !slices.Contains(notForEtcd, name) {
			t.Errorf("%s was skipped, which it is not on etcd", name)
		}
	}
	for _, name := range landmarks {
		if !run.ran[name] {
			t.Errorf("%s did not run: the suite has changed or was not run whole", name)
		}
	}
	for _, name := range run.failed {
		t.Errorf("%s failed:\n%s", name, run.output[name])
	}
}

// program is the path that an environment variable holds.
func program(t *testing.T, variable string) string {
	t.Helper()
	path := os.Getenv(variable)
	if path == "" {
		t.Fatalf("%s is not set: it must hold the path of a program. Run `cargo xtask test`, which builds and sets it.", variable)
	}
	// The suite's tests run in folders of their own, so a relative path would not be found there.
	path, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatalf("%s cannot be used: %v", variable, err)
	}
	if info.IsDir() || info.Mode()&0o111 == 0 {
		t.Fatalf("%s=%s is not an executable file", variable, path)
	}
	return path
}
