package server

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"
)

// Usage lists the side door's requests, for people.
const Usage = `  /split?key=K                    a region begins at K
  /region?key=K                   the id of K's region
  /transfer?region=ID             the next store leads it
  /stop?region=ID                 the store that leads it is gone for good, and PD names it until /transfer
  /remove?region=ID               as /stop, and PD does not know that store any more
  /second                         a second address of PD, which names second addresses of the stores
  /cut?region=ID                  as /stop, only for who was given that address
  /advance?ms=N                   PD's clock moves on; with --in-front-of that is waited for
  /member?url=URL                 PD names a second member, which is whatever listens there
  /silence                        whoever gets timestamps hears nothing more, unless it connects anew
  /async?key=K                    a lock on K is listed as that of an async commit
  /inject?method=M&kind=K[&count=N][&skip=N][&ms=N][&jitter=N][&region=ID]
                                  the next N calls of M (KvPrewrite, KvCommit, KvGet, ...) meet K:
                                  busy flowcontrol notleader epoch regionnotfound diskfull almostfull
                                  noregion noleader refuse lose delay trickle hang stall stranger
  /counts                         how often each method was called since /clear
  /unmet                          how many calls the faults in force are still to hit
  /clear                          no faults, counts from 0
Not with --in-front-of:
  /stand?ms=N                     PD's machine was ahead for a moment: PD's clock jumps, and stands still for as long
  /safepoint                      below which timestamp old versions may be forgotten
  /collected                      is answered when they are
  /pd9                            PD keeps safe points as from 9.0 on, unless it is a real one
  /regions                        all of them, unless they are real ones
`

// sideDoor answers requests that are all GET, so that they can be typed into a browser.
func (s *Server) sideDoor() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/split", ofKey(s.backend.split))
	mux.HandleFunc("/region", ofKey(s.backend.region))
	mux.HandleFunc("/transfer", ofRegion(s.backend.transfer))
	mux.HandleFunc("/stop", ofRegion(func(id uint64) error { return s.stopLeader(id, s.first, s.second) }))
	mux.HandleFunc("/remove", ofRegion(s.removeLeader))
	mux.HandleFunc("/second", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, s.second.pd) })
	mux.HandleFunc("/cut", ofRegion(func(id uint64) error { return s.stopLeader(id, s.second) }))
	mux.HandleFunc("/member", func(_ http.ResponseWriter, r *http.Request) { s.faults.follower.Store(new(r.FormValue("url"))) })
	mux.HandleFunc("/silence", func(http.ResponseWriter, *http.Request) { s.faults.silenced.Add(1) })
	mux.HandleFunc("/advance", ofTime(func(_ context.Context, by time.Duration) error { return s.backend.advance(by) }))
	mux.HandleFunc("/async", func(_ http.ResponseWriter, r *http.Request) { s.faults.async.Store(r.FormValue("key"), true) })
	mux.HandleFunc("/inject", s.inject)
	mux.HandleFunc("/counts", func(w http.ResponseWriter, r *http.Request) {
		s.faults.mu.Lock()
		defer s.faults.mu.Unlock()
		_ = json.NewEncoder(w).Encode(s.faults.counts)
	})
	mux.HandleFunc("/unmet", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, s.faults.unmet()) })
	mux.HandleFunc("/clear", func(w http.ResponseWriter, r *http.Request) { s.faults.clear() })
	if own, ok := s.backend.(exclusive); ok {
		answerFor(own, mux)
	}
	return mux
}

// answerFor adds the requests that concern all users of a cluster.
func answerFor(own exclusive, mux *http.ServeMux) {
	mux.HandleFunc("/stand", ofTime(own.stand))
	mux.HandleFunc("/safepoint", func(w http.ResponseWriter, r *http.Request) {
		if safePoint, err := own.safePoint(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
		} else {
			fmt.Fprint(w, safePoint)
		}
	})
	mux.HandleFunc("/collected", func(w http.ResponseWriter, r *http.Request) {
		if err := own.awaitCollection(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
		}
	})
	own.answerOn(mux)
}

func (c *cluster) answerOn(mux *http.ServeMux) {
	mux.HandleFunc("/regions", func(w http.ResponseWriter, r *http.Request) {
		for _, region := range c.regions.ScanRegions(nil, nil, 0) {
			fmt.Fprintf(w, "%d %q %q leader=%d\n",
				region.Meta.Id, region.Meta.StartKey, region.Meta.EndKey, region.Leader.GetId())
		}
	})
	mux.HandleFunc("/pd9", func(http.ResponseWriter, *http.Request) {
		c.gc.mu.Lock()
		defer c.gc.mu.Unlock()
		c.gc.asPD9 = true
	})
}

// stopLeader ends the store that leads the region, for who comes in at these entrances.
func (s *Server) stopLeader(region uint64, at ...*entrance) error {
	store, err := s.backend.leader(region)
	if err != nil {
		return err
	}
	for _, entrance := range at {
		entrance.stores[store].stop()
	}
	return nil
}

// removeLeader is the end of scaling in: the store that leads the region is gone, and so is its tombstone.
func (s *Server) removeLeader(region uint64) error {
	store, err := s.backend.leader(region)
	if err != nil {
		return err
	}
	s.faults.removed.Store(store, true)
	return s.stopLeader(region, s.first, s.second)
}

// ofKey answers with the id of a region for the key that is asked for.
func ofKey(find func(context.Context, []byte) (uint64, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		id, err := find(r.Context(), []byte(r.FormValue("key")))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		fmt.Fprint(w, id)
	}
}

// ofRegion does something with the region that is asked for.
func ofRegion(do func(id uint64) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		numbers, err := readNumbers(r, "region")
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if err := do(uint64(numbers["region"])); err != nil {
			http.Error(w, err.Error(), http.StatusNotFound)
		}
	}
}

// ofTime does something with the length of time that is asked for.
func ofTime(do func(context.Context, time.Duration) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		numbers, err := readNumbers(r, "ms")
		if err == nil {
			err = do(r.Context(), time.Duration(numbers["ms"])*time.Millisecond)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	}
}

func (s *Server) inject(w http.ResponseWriter, r *http.Request) {
	numbers, err := readNumbers(r, "count", "skip", "ms", "jitter", "region")
	if err == nil {
		err = s.faults.add(fault{
			Method:       r.FormValue("method"),
			Kind:         r.FormValue("kind"),
			Count:        max(numbers["count"], 1),
			Skip:         numbers["skip"],
			Milliseconds: numbers["ms"],
			Jitter:       numbers["jitter"],
			Region:       uint64(numbers["region"]),
		})
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

// readNumbers reads the values that are there. A mistyped one is an error: a test must not run without its fault.
func readNumbers(r *http.Request, names ...string) (map[string]int64, error) {
	numbers := map[string]int64{}
	for _, name := range names {
		text := r.FormValue(name)
		if text == "" {
			continue
		}
		number, err := strconv.ParseInt(text, 10, 64)
		if err != nil || number < 0 {
			return nil, fmt.Errorf("%s=%s is not a number", name, text)
		}
		numbers[name] = number
	}
	return numbers, nil
}
