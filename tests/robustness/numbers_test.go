package robustness

import (
	"strings"
	"testing"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// Two partitions: 3 and 4 were given out and not used, and 6 changed both.
const sideBySide = `{"type":"store","cluster_id":1,"revision":6,"compacted_revision":null}
{"type":"revision","revision":2,"partition":1,"slot":3,"epoch":1,"changes":[{"kind":"put","key":"YQ==","value":"MQ==","lease":0,"create_revision":2,"version":1,"previous_revision":0}]}
{"type":"revision","revision":5,"partition":1,"slot":4,"epoch":1,"changes":[{"kind":"put","key":"YQ==","value":"Mg==","lease":0,"create_revision":2,"version":2,"previous_revision":2}]}
{"type":"revision","revision":6,"partition":2,"slot":3,"epoch":1,"changes":[{"kind":"put","key":"Yg==","value":"Mw==","lease":0,"create_revision":6,"version":1,"previous_revision":0}]}
{"type":"revision","revision":6,"partition":1,"slot":5,"epoch":1,"changes":[{"kind":"delete","key":"YQ==","previous_revision":5}]}
`

func TestRevisionsThatWereLeftOutAreClosedUp(t *testing.T) {
	log := NewRevisionLog().after(t, sideBySide)
	requireTold(t, log.Complete(), "revision 3 is missing")
	numbers := numbersOf(log)
	placed := numbers.log(log)
	if err := placed.Complete(); err != nil || placed.Last != 4 {
		t.Fatalf("expected the revisions 2 to 4, got %+v: %v", placed, err)
	}
	last := placed.Revisions[4]
	if len(last) != 2 || string(last[0].Key) != "a" || last[0].PreviousRevision != 3 || last[1].CreateRevision != 4 {
		t.Fatalf("expected what 6 changed, in the order of the partitions, got %+v", last)
	}
	for revision, place := range map[int64]int64{-1: -1, 0: 0, 1: 1, 2: 2, 3: 2, 4: 2, 5: 3, 6: 4, 9: 7} {
		if got := numbers.place(revision); got != place {
			t.Errorf("revision %d has place %d, expected %d", revision, got, place)
		}
	}
	for revision, place := range map[int64]int64{0: 0, 2: 2, 3: 3, 5: 3, 6: 4, 7: 5} {
		if got := numbers.from(revision); got != place {
			t.Errorf("what comes from revision %d on begins at %d, expected %d", revision, got, place)
		}
	}
}

// One part of a transaction is as final as all of it.
func TestAPartOfARevisionThatWasRewrittenIsFound(t *testing.T) {
	log := NewRevisionLog().after(t, sideBySide).after(t, sideBySide)
	requireTold(t, log.Add([]byte(strings.Replace(sideBySide, `"value":"Mw=="`, `"value":"NA=="`, 1))), "revision 6 was rewritten")
}

func TestHistoriesAreClosedUpAsTheLogIsAndKeptAsTheyWere(t *testing.T) {
	numbers := numbersOf(NewRevisionLog().after(t, sideBySide))
	seen := eventsOf(0, model.WatchEvent{
		Revision:  6,
		PrevValue: &model.ValueRevision{ModRevision: 5},
	})
	told := append(reportOf(putOf("a", "2", 5)), seen...)
	placed := numbers.reports(told)
	revisionOf := func(reports []report.ClientReport) (answered, happened, before int64) {
		event := reports[1].Watch[0].Responses[0].Events[0]
		return reports[0].KeyValue[0].Output.(model.MaybeEtcdResponse).Revision, event.Revision, event.PrevValue.ModRevision
	}
	if answered, happened, before := revisionOf(placed); answered != 3 || happened != 4 || before != 3 {
		t.Errorf("expected 3, 4 and 3, got %d, %d and %d", answered, happened, before)
	}
	if answered, happened, before := revisionOf(told); answered != 5 || happened != 6 || before != 5 {
		t.Errorf("what clients were told was changed: %d, %d and %d", answered, happened, before)
	}
}
