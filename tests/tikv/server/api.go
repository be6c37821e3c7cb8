package server

import (
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"strings"

	"github.com/soheilhy/cmux"
	"google.golang.org/grpc"
)

// The requests of PD's HTTP API that are served here, and the methods that faults and counts know them as.
const (
	resetPath   = "/pd/api/v1/admin/reset-ts"
	resetMethod = "ResetTS"
	statsPath   = "/pd/api/v1/stats/region"
	statsMethod = "RegionStats"
)

// resetRequest asks for no timestamp below this one from now on.
type resetRequest struct {
	Timestamp uint64 `json:"tso,string"`
	// Forced is refused here: with it a real PD may give timestamps twice.
	Forced bool `json:"force-use-larger,omitempty"`
}

// isFurther is in PD's refusal when its clock is there already.
const isFurther = "is smaller than now"

// servePD answers gRPC and the HTTP API on one port, and tells them apart as PD's embedded etcd does: in the clear all of
// HTTP/2 is taken for gRPC, with TLS the content type decides.
func (s *Server) servePD(listener net.Listener, calls *grpc.Server) {
	api := http.NewServeMux()
	api.HandleFunc("POST "+resetPath, s.reset)
	api.HandleFunc("GET "+statsPath, s.stats)
	server := &http.Server{Handler: api, TLSConfig: s.tls.Clone()}
	s.http = append(s.http, server)
	if s.tls == nil {
		port := cmux.New(listener)
		http2, others := port.Match(cmux.HTTP2()), port.Match(cmux.Any())
		s.run(func() error { return unlessClosed(calls.Serve(http2)) })
		s.run(func() error { return unlessClosed(server.Serve(others)) })
		// Not waited for: that would be for every client that has connected and says nothing. The two above end with it.
		go func() { _ = port.Serve() }()
		return
	}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
			calls.ServeHTTP(w, r)
		} else {
			api.ServeHTTP(w, r)
		}
	})
	s.run(func() error { return unlessClosed(server.ServeTLS(listener, "", "")) })
}

func unlessClosed(err error) error {
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

func (s *Server) reset(w http.ResponseWriter, r *http.Request) {
	var request resetRequest
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil || request.Forced {
		http.Error(w, "expected tso, and no force-use-larger", http.StatusBadRequest)
	} else if _, met := s.faults.meet(resetMethod, nil); met {
		http.Error(w, "injected: not executed", http.StatusForbidden)
	} else if err := s.backend.reset(r.Context(), request.Timestamp); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
	} else {
		_ = json.NewEncoder(w).Encode("Reset ts successfully.")
	}
}

func (s *Server) stats(w http.ResponseWriter, r *http.Request) {
	start, end := []byte(r.FormValue("start_key")), []byte(r.FormValue("end_key"))
	if _, met := s.faults.meet(statsMethod, nil); met {
		http.Error(w, "injected: not executed", http.StatusForbidden)
	} else if stats, err := s.backend.stats(r.Context(), start, end); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else {
		_ = json.NewEncoder(w).Encode(stats)
	}
}
