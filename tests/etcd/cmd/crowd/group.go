package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/orlop/orlop/tests/etcd/cmd/internal/tally"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// After a failure a client waits so long.
const failurePause = 100 * time.Millisecond

// A group is clients of one kind. Each begins a step when its last one is over.
type group struct {
	kind                            string
	endpoints                       []string
	clients, connections, addresses int
	prefix                          string
	keys, bytes, at                 int
	after, pause, timeout, ttl      time.Duration
	seen                            tally.Tally
}

func (g *group) settings() *flag.FlagSet {
	s := flag.NewFlagSet("", flag.ContinueOnError)
	s.IntVar(&g.clients, "clients", 1, "so many ask at a time")
	s.IntVar(&g.connections, "connections", 1, "they share so many connections to each server")
	s.IntVar(&g.addresses, "addresses", 0, "these come from so many addresses of loopback, for which Linux is needed; with 0 the system chooses")
	s.IntVar(&g.at, "at", 0, "ask only this one of the endpoints, from 1 on; with 0 all of them")
	s.StringVar(&g.prefix, "prefix", "/registry/pods/crowd/", "what the keys begin with")
	s.IntVar(&g.keys, "keys", 1, "how many there are")
	s.IntVar(&g.bytes, "bytes", 512, "the size of a value")
	s.DurationVar(&g.after, "after", 0, "they connect and begin so much later")
	s.DurationVar(&g.pause, "pause", 0, "the time between two steps of a client")
	s.DurationVar(&g.timeout, "timeout", 10*time.Second, "how long a request may take")
	s.DurationVar(&g.ttl, "ttl", 5*time.Second, "the time to live of a lease")
	return s
}

func describeGroups(out io.Writer) {
	fmt.Fprintln(out, "\nKinds:")
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		fmt.Fprintf(out, "  %-12s %s\n", name, kinds[name].about)
	}
	fmt.Fprintln(out, "\nSettings:")
	new(group).settings().VisitAll(func(f *flag.Flag) { fmt.Fprintf(out, "  %-12s %s (%s)\n", f.Name, f.Usage, f.DefValue) })
}

func parseGroup(text string, endpoints []string) (*group, error) {
	parts := strings.Split(text, ",")
	g := &group{kind: parts[0], endpoints: endpoints}
	if _, known := kinds[g.kind]; !known {
		return nil, fmt.Errorf("there is no kind %q", g.kind)
	}
	settings := g.settings()
	for _, part := range parts[1:] {
		name, value, _ := strings.Cut(part, "=")
		if settings.Set(name, value) != nil {
			return nil, fmt.Errorf("%q is no setting with a value that it takes", part)
		}
	}
	switch {
	case min(g.clients, g.connections, g.keys) < 1 || g.bytes < 0 || g.pause < 0 || g.timeout <= 0 || g.ttl < time.Second:
		return nil, errors.New("a number or a time is too small")
	case g.connections > g.clients || g.addresses > g.connections:
		return nil, errors.New("it needs a connection for each address, and a client for each connection")
	case g.at < 0 || g.at > len(endpoints):
		return nil, fmt.Errorf("there are %d endpoints", len(endpoints))
	case g.at > 0:
		g.endpoints = endpoints[g.at-1 : g.at]
	}
	return g, nil
}

// run returns when ctx ends, or why no client can be made.
func (g *group) run(ctx context.Context, secured *tls.Config) error {
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	sleep(ctx, g.after)
	value := strings.Repeat("x", g.bytes)
	for i := 0; i < g.connections && ctx.Err() == nil; i++ {
		connection, err := connect(g.endpoints, secured, g.source(i))
		if err != nil {
			return err
		}
		defer connection.Close()
		for number := i; number < g.clients; number += g.connections {
			clients.Go(func() { (&client{group: g, etcd: connection, number: number, value: value}).run(ctx) })
		}
	}
	<-ctx.Done()
	return nil
}

// source is where a connection comes from: a server bounds what one address may take.
func (g *group) source(connection int) net.Addr {
	if g.addresses <= 0 {
		return nil
	}
	n := connection % g.addresses
	return &net.TCPAddr{IP: net.IPv4(127, byte(1+n>>16), byte(n>>8), byte(n))}
}

// connect does not wait for a server.
func connect(endpoints []string, secured *tls.Config, from net.Addr) (*clientv3.Client, error) {
	dial := func(ctx context.Context, to string) (net.Conn, error) {
		return (&net.Dialer{LocalAddr: from}).DialContext(ctx, "tcp", to)
	}
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints, TLS: secured, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
}

func sleep(ctx context.Context, length time.Duration) {
	if length > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(length):
		}
	}
}
