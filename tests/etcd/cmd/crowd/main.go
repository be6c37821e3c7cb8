// Command crowd sets groups of clients on a store, thousands of connections if it is told so, and prints how each group fares.
// It shows what one group does to another, and whether a store that is asked for too much still answers in time.
//
// The clients are etcd's own, so they connect anew, resume watches and give leases up as those of users do. Servers may be stopped
// and killed meanwhile: failures are counted, and nothing is judged.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

type options struct {
	endpoints           []string
	tls                 *tls.Config
	length, reportEvery time.Duration
	groups              []*group
}

func main() {
	o, err := parse(os.Args[1:], os.Stderr)
	if errors.Is(err, flag.ErrHelp) {
		return
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "crowd:", err)
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := crowd(ctx, o, os.Stdout); err != nil && ctx.Err() == nil {
		fmt.Fprintln(os.Stderr, "crowd:", err)
		os.Exit(1)
	}
}

func parse(args []string, help io.Writer) (o options, err error) {
	var files transport.TLSInfo
	flags := flag.NewFlagSet("crowd", flag.ContinueOnError)
	endpoints := flags.String("endpoints", "127.0.0.1:2379", "the servers of a store that nobody needs, with commas between them")
	flags.DurationVar(&o.length, "for", 20*time.Second, "how long to go on when the store is filled")
	flags.DurationVar(&o.reportEvery, "report-every", 2*time.Second, "the time between two lines of a group")
	flags.StringVar(&files.TrustedCAFile, "cacert", "", "connect with TLS, and trust this authority")
	flags.StringVar(&files.CertFile, "cert", "", "the clients' certificate")
	flags.StringVar(&files.KeyFile, "key", "", "and its key")
	flags.SetOutput(help)
	flags.Usage = func() {
		fmt.Fprint(help, "Usage: crowd [flags] KIND[,SETTING=VALUE...]...\n\n")
		flags.PrintDefaults()
		describeGroups(help)
	}
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	if flags.NArg() == 0 || min(o.length, o.reportEvery) <= 0 {
		return o, errors.New("it needs a group, and times above 0: see -help")
	}
	o.endpoints = strings.Split(*endpoints, ",")
	for _, text := range flags.Args() {
		g, err := parseGroup(text, o.endpoints)
		if err != nil {
			return o, fmt.Errorf("the group %s: %w: see -help", text, err)
		}
		o.groups = append(o.groups, g)
	}
	if !files.Empty() || files.TrustedCAFile != "" {
		o.tls, err = files.ClientConfig()
	}
	return o, err
}

// crowd returns why the store could not be filled, or why ctx has ended; nil when the time is over.
func crowd(ctx context.Context, o options, out io.Writer) error {
	if err := fill(ctx, o); err != nil {
		return err
	}
	var groups sync.WaitGroup
	defer groups.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	for _, g := range o.groups {
		groups.Go(func() {
			if err := g.run(ctx, o.tls); err != nil {
				end(err)
			}
		})
	}
	return report(ctx, o, out)
}
