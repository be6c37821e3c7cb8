// Package server is a TiKV cluster in one process, for tests: the in-memory TiKV of client-go (Percolator transactions,
// regions, locks) served over the protocols of TiKV and PD, with an HTTP side door that splits and moves regions, moves
// PD's clock and injects faults.
//
// What client-go's store leaves out, and a client of the real TiKV relies on, is added here: see read.go, write.go and
// lock.go. What it cannot show:
//   - Raft and replicas: each key is held once, and a store that stops loses nothing;
//   - one-phase and async commit: a prewrite that asks for either fails;
//   - a request whose key lies outside its region gets an Internal error where TiKV answers KeyNotInRegion;
//   - ServerIsBusy comes by injection alone;
//   - what garbage collection costs: it goes through all records at once, and every other request waits meanwhile,
//     unless all of them are younger than the safe point;
//   - real time: timestamps follow the wall clock, sockets are real, and no schedule can be replayed.
//
// With [Options.InFrontOf] it stores nothing and passes all calls on to a real cluster, so that the same faults can be
// ordered there: see front.go. Regions are split for real then; PD's clock is waited for, and its safe points are out of reach.
// With [Options.RealPD] it starts that cluster itself, and so can do these too: see private.go.
package server
