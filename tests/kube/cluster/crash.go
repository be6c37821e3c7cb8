package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Crash says which servers of a fleet are killed.
type Crash struct {
	// Leader is the one that leads, Owner another one that owns partitions.
	Leader, Owner bool
	// StaysDown has the others take everything over before anybody can be started again.
	StaysDown bool
}

// Kill ends the store as a power cut would (SIGKILL); of a fleet those servers that the crash names.
func (s *Store) Kill(ctx context.Context, crash Crash) error {
	if !s.IsFleet() {
		s.members[0].process.Kill()
		return nil
	}
	killed, err := s.victims(ctx, crash)
	if err != nil {
		return err
	}
	said, err := s.partition(ctx, "list", "--output", "json")
	if err != nil {
		return err
	}
	var listed struct{ Partitions []json.RawMessage }
	if err := json.Unmarshal(said, &listed); err != nil || len(listed.Partitions) == 0 {
		return fmt.Errorf("orlop partition list says %q: %v", said, err)
	}
	for _, m := range killed {
		m.process.Kill()
	}
	if !crash.StaysDown {
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return slices.Contains(killed, m) })
	return Poll(ctx, "the other servers own all partitions", others[0].process.Err, func(ctx context.Context) error {
		owned, err := sum(ctx, others, "orlop_partitions_owned")
		if owned != len(listed.Partitions) {
			return fmt.Errorf("they own %d of %d: %v", owned, len(listed.Partitions), err)
		}
		return nil
	})
}

func (s *Store) victims(ctx context.Context, crash Crash) (victims []*member, err error) {
	leader, err := s.leader(ctx)
	if err != nil {
		return nil, err
	}
	if crash.Leader {
		victims = append(victims, leader)
	}
	if !crash.Owner {
		return victims, nil
	}
	owner := s.beside(leader)
	return append(victims, owner), Poll(ctx, owner.name+" owns partitions", s.Err, func(ctx context.Context) error {
		if owned, err := sum(ctx, []*member{owner}, "orlop_partitions_owned"); owned == 0 {
			return fmt.Errorf("it owns none: %v", err)
		}
		return nil
	})
}

// sum adds up what the members show of a metric without labels.
func sum(ctx context.Context, members []*member, name string) (int, error) {
	total := 0
	for _, m := range members {
		metrics, err := get(ctx, http.DefaultClient, m.url()+"/metrics")
		if err != nil {
			return 0, err
		}
		_, rest, _ := strings.Cut(metrics, "\n"+name+" ")
		shown, _, _ := strings.Cut(rest, "\n")
		value, err := strconv.Atoi(shown)
		if err != nil {
			return 0, fmt.Errorf("%s does not show %s", m.name, name)
		}
		total += value
	}
	return total, nil
}
