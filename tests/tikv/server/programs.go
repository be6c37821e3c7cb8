package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/orlop/orlop/tests/harness"
)

// collectsEagerly has TiKV delete old versions as soon as it hears of a safe point, and not when it happens to compact them.
const collectsEagerly = `
[gc]
enable-compaction-filter = false
ratio-threshold = 0.9
`

// programs are one process each of the real PD and the real TiKV. They end with this process.
type programs struct {
	// pd is PD's address, status that of TiKV's status server.
	pd, status string
	// dir has their data and their logs.
	dir     string
	running []*exec.Cmd
	ports   []io.Closer
}

// startPrograms returns when the cluster serves.
func startPrograms(pd, tikv, dir string) (*programs, error) {
	if pd == "" || tikv == "" || dir == "" {
		return nil, errors.New("a real cluster needs the programs of PD and TiKV, and a directory for their data")
	}
	p := &programs{dir: dir}
	if err := p.start(pd, tikv); err != nil {
		p.stop()
		return nil, fmt.Errorf("the real cluster, whose logs are in %s: %w", dir, err)
	}
	return p, nil
}

func (p *programs) start(pd, tikv string) error {
	var peer, store string
	for _, address := range []*string{&p.pd, &peer, &store, &p.status} {
		port, claim, err := harness.ClaimPort()
		if err != nil {
			return err
		}
		*address, p.ports = fmt.Sprintf("127.0.0.1:%d", port), append(p.ports, claim)
	}
	settings := filepath.Join(p.dir, "tikv.toml")
	if err := os.WriteFile(settings, []byte(harness.TikvSettings+collectsEagerly), 0o644); err != nil {
		return err
	}
	if err := p.spawn("pd", pd, "--client-urls", "http://"+p.pd, "--peer-urls", "http://"+peer); err != nil {
		return err
	}
	if err := p.spawn("tikv", tikv, "--pd-endpoints", p.pd, "--addr", store, "--status-addr", p.status, "--config", settings); err != nil {
		return err
	}
	// TiKV listens there last.
	url := "http://" + p.status + "/status"
	return await(url, func(ctx context.Context) bool {
		_, err := askHTTP(ctx, http.MethodGet, url, nil)
		return err == nil
	})
}

func (p *programs) spawn(name, program string, arguments ...string) error {
	data := filepath.Join(p.dir, name)
	process := exec.Command(program, append(arguments, "--data-dir", data, "--log-file", data+".log")...)
	process.Stderr = os.Stderr
	if err := harness.StartTied(process); err != nil {
		return err
	}
	p.running = append(p.running, process)
	return nil
}

// awaitCollection returns when TiKV has heard of the safe point, for which it asks every 10 s, and has gone through its regions.
//
// Not by its metrics: these have the new safe point before they say that it is at work.
func (p *programs) awaitCollection(safePoint uint64) error {
	log := filepath.Join(p.dir, "tikv.log")
	return await("a collection in "+log, func(context.Context) bool {
		said, _ := os.ReadFile(log)
		_, since, _ := strings.Cut(string(said), fmt.Sprintf("safe_point=%d]", safePoint))
		return strings.Contains(since, "auto gc finishes")
	})
}

func (p *programs) stop() {
	for _, process := range p.running {
		_ = process.Process.Kill()
		_ = process.Wait()
	}
	for _, claim := range p.ports {
		_ = claim.Close()
	}
}

func await(what string, isThere func(context.Context) bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), upstreamTime)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(4 * tick) {
		if isThere(ctx) {
			return nil
		}
	}
	return fmt.Errorf("waiting for %s: %w", what, ctx.Err())
}
