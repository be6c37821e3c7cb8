// Package robustness lets many clients work on a store while faults strike it, records everything that they were told,
// and lets etcd's own robustness validators judge it.
//
// The traffic is that of etcd's robustness tests (go.etcd.io/etcd/tests/v3/robustness/traffic): Kubernetes-like with
// optimistic transactions, paged lists and watches with previous values and progress, or generic with puts, deletes,
// leases, transactions and lists. Beside it here: a compactor as kube-apiserver has it, and leases that expire.
//
// The validators (…/robustness/validate) want the history of every client and the requests that the store has persisted.
// They decide whether the history is linearizable (with porcupine), whether reads of older revisions are right, and
// whether each watch was filtered, ordered, unique, atomic, bookmarkable, resumable, reliable, and right about previous
// values and creations. What was persisted comes from `orlop log`, which is read while the process is stopped or dead.
// Checks of our own are added where Orlop promises more, see checks.go; and in the end `orlop check` must find nothing.
//
// The store is one server with the embedded engine, or a fleet: three servers on the TiKV server for tests, which share
// seven partitions and more, while clients are at one of them or at all. Faults of a fleet are in fleet_faults.go: servers
// that are killed, stopped and restarted, cables that are pulled, an engine that fails, regions and partitions that are split
// and moved. Its log is read while it is served. ORLOP_TEST_PD names a real cluster to use instead; where the engine is to
// fail, the TiKV server for tests stands in front of it. More scenarios (tikv_faults.go) strike TiKV and PD themselves,
// and run where ORLOP_TEST_PD_BIN and ORLOP_TEST_TIKV_BIN name the programs.
//
// Each scenario prints its seed, and ORLOP_ROBUSTNESS_SEED gives one back: it decides when which fault strikes, what a
// failing engine does, and what the clients draw. How threads and processes interleave is not in it.
// ORLOP_ROBUSTNESS_SECONDS makes every scenario longer. When a scenario fails, everything that was recorded is kept under
// the target directory, with porcupine's picture of the history.
//
// Three things that etcd's model has no words for are put into its words before: a lease's keys go at revisions of their
// own, and leases expire (see persisted.go); where partitions are written side by side, revisions are left out (see
// numbers.go).
package robustness
