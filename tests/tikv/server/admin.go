package server

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
)

// Usage lists the side door's requests, for people.
const Usage = `  /split?key=K                    a region begins at K
  /region?key=K                   the id of K's region
  /transfer?region=ID             the next peer leads it
  /stop?region=ID                 the store that leads it is gone for good, and PD names it until /transfer
  /second                         a second address of PD, which names second addresses of the stores
  /cut?region=ID                  as /stop, only for who was given that address
  /regions                        all of them
  /advance?ms=N                   PD's clock moves on
  /safepoint                      below which timestamp old versions are forgotten
  /pd9                            PD keeps safe points as from 9.0 on
  /async?key=K                    a lock on K is listed as that of an async commit
  /member?url=URL                 PD names a second member, which is whatever listens there
  /silence                        whoever gets timestamps hears nothing more, unless it connects anew
  /inject?method=M&kind=K[&count=N][&skip=N][&ms=N][&region=ID]
                                  the next N calls of M (KvPrewrite, KvCommit, KvGet, ...) meet K:
                                  busy notleader epoch regionnotfound diskfull refuse lose delay hang stall
  /counts                         how often each method was called since /clear
  /unmet                          how many calls the faults in force are still to hit
  /clear                          no faults, counts from 0
`

// admin answers the side door's requests, which are all GET, so that they can be typed into a browser.
func (c *cluster) admin() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/split", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, c.split([]byte(r.FormValue("key"))).GetId())
	})
	mux.HandleFunc("/region", func(w http.ResponseWriter, r *http.Request) {
		region, _, _, _ := c.regions.GetRegionByKey(regionKey([]byte(r.FormValue("key"))))
		fmt.Fprint(w, region.GetId())
	})
	mux.HandleFunc("/transfer", ofRegion(c.transfer))
	mux.HandleFunc("/stop", ofRegion(func(id uint64) bool { return c.stop(id, c.first) && c.stop(id, c.second) }))
	mux.HandleFunc("/second", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, c.second.pd) })
	mux.HandleFunc("/cut", ofRegion(func(id uint64) bool { return c.stop(id, c.second) }))
	mux.HandleFunc("/regions", func(w http.ResponseWriter, r *http.Request) {
		for _, region := range c.regions.ScanRegions(nil, nil, 0) {
			fmt.Fprintf(w, "%d %q %q leader=%d\n",
				region.Meta.Id, region.Meta.StartKey, region.Meta.EndKey, region.Leader.GetId())
		}
	})
	mux.HandleFunc("/advance", func(w http.ResponseWriter, r *http.Request) {
		numbers, err := readNumbers(r, "ms")
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		c.clock.advance(numbers["ms"])
	})
	mux.HandleFunc("/safepoint", func(w http.ResponseWriter, _ *http.Request) {
		c.gc.mu.Lock()
		defer c.gc.mu.Unlock()
		fmt.Fprint(w, c.gc.safe)
	})
	mux.HandleFunc("/pd9", func(http.ResponseWriter, *http.Request) {
		c.gc.mu.Lock()
		defer c.gc.mu.Unlock()
		c.gc.asPD9 = true
	})
	mux.HandleFunc("/async", func(_ http.ResponseWriter, r *http.Request) { c.asyncKeys.Store(r.FormValue("key"), true) })
	mux.HandleFunc("/member", func(_ http.ResponseWriter, r *http.Request) { c.follower.Store(new(r.FormValue("url"))) })
	mux.HandleFunc("/silence", func(http.ResponseWriter, *http.Request) { c.silenced.Add(1) })
	mux.HandleFunc("/inject", c.inject)
	mux.HandleFunc("/counts", func(w http.ResponseWriter, r *http.Request) {
		c.faults.mu.Lock()
		defer c.faults.mu.Unlock()
		_ = json.NewEncoder(w).Encode(c.faults.counts)
	})
	mux.HandleFunc("/unmet", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, c.faults.unmet()) })
	mux.HandleFunc("/clear", func(w http.ResponseWriter, r *http.Request) { c.faults.clear() })
	return mux
}

// ofRegion does something with the region that is asked for.
func ofRegion(do func(id uint64) bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		numbers, err := readNumbers(r, "region")
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if !do(uint64(numbers["region"])) {
			http.Error(w, "there is no such region", http.StatusNotFound)
		}
	}
}

func (c *cluster) inject(w http.ResponseWriter, r *http.Request) {
	numbers, err := readNumbers(r, "count", "skip", "ms", "region")
	if err == nil {
		err = c.faults.add(fault{
			Method:       r.FormValue("method"),
			Kind:         r.FormValue("kind"),
			Count:        max(numbers["count"], 1),
			Skip:         numbers["skip"],
			Milliseconds: numbers["ms"],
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
