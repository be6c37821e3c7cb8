package observability

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/orlop/orlop/tests/harness"
)

// begin is when the made-up hours begin.
var begin = time.Unix(1_700_000_000, 0)

// scraped is what Prometheus has of a server.
type scraped []promql.Series

// gauge adds a series with a value for each minute.
func (s *scraped) gauge(name string, minutes int, value func(minute int) float64, pairs ...string) {
	var points []promql.FPoint
	for minute := range minutes {
		at := begin.Add(time.Duration(minute) * time.Minute)
		points = append(points, promql.FPoint{T: at.UnixMilli(), F: value(minute)})
	}
	pairs = append(pairs, labels.MetricName, name, "job", "orlop", "instance", "a")
	*s = append(*s, promql.Series{Metric: labels.FromStrings(pairs...), Floats: points})
}

// set hands out series one by one.
type set struct {
	storage.SeriesSet
	at   promql.Series
	left []promql.Series
}

func (s *set) Next() bool {
	if len(s.left) == 0 {
		return false
	}
	s.at, s.left = s.left[0], s.left[1:]
	return true
}

func (s *set) At() storage.Series { return promql.NewStorageSeries(s.at) }

// alert finds an alert by its name.
func alert(t *testing.T, name string) query {
	t.Helper()
	there := alerts(t)
	place := slices.IndexFunc(there, func(query query) bool { return query.where == "alert "+name })
	if place < 0 {
		t.Fatalf("there is no alert %s", name)
	}
	return there[place]
}

// fires says whether the expression of an alert is true at a time.
func (s scraped) fires(t *testing.T, alert query, at time.Time) bool {
	t.Helper()
	find := func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
		found := &set{SeriesSet: storage.EmptySeriesSet()}
		for _, series := range s {
			differs := func(matcher *labels.Matcher) bool { return !matcher.Matches(series.Metric.Get(matcher.Name)) }
			if !slices.ContainsFunc(matchers, differs) {
				found.left = append(found.left, series)
			}
		}
		return found
	}
	engine := promql.NewEngine(promql.EngineOpts{
		MaxSamples: 1_000_000, Timeout: time.Minute, Parser: parser.NewParser(parser.Options{}),
	})
	defer engine.Close()
	queryable := &storage.MockQueryable{MockQuerier: &storage.MockQuerier{SelectMockFunction: find}}
	asked, err := engine.NewInstantQuery(t.Context(), queryable, nil, alert.expression, at)
	if err != nil {
		t.Fatal(err)
	}
	defer asked.Close()
	result, err := asked.Exec(t.Context()).Vector()
	if err != nil {
		t.Fatalf("%s: %v", alert.where, err)
	}
	if len(result) > 1 {
		t.Errorf("%s fires %d times for one server", alert.where, len(result))
	}
	return len(result) == 1
}

// Nobody else tells that the quota has stopped all writes: they are refused before the engine is asked. It lasts until the
// alarm is disarmed, whatever was freed.
func TestAUsedUpQuotaIsAnAlertUntilTheAlarmIsDisarmed(t *testing.T) {
	const quota, value = 16 << 20, 1 << 20
	noSpace := alert(t, "OrlopNoSpace")
	store := harness.StartOrlop(t, harness.Flags("--quota-backend-bytes", fmt.Sprint(quota)))
	expect := func(when string, want bool) {
		t.Helper()
		if now(t, store).fires(t, noSpace, begin) != want {
			t.Errorf("%s: OrlopNoSpace fires: %v, expected %v", when, !want, want)
		}
	}
	expect("at first", false)
	connection, err := grpc.NewClient(store.Addr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()
	kv, maintenance := pb.NewKVClient(connection), pb.NewMaintenanceClient(connection)
	var refused error
	for i := 0; refused == nil && i < 8*quota/value; i++ {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "k%d", i), Value: make([]byte, value)}
		_, refused = kv.Put(t.Context(), put)
	}
	if refused == nil {
		t.Fatal("far more than the quota was written")
	}
	expect("with a used up quota", true)
	deleted, err := kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		t.Fatal(err)
	}
	compaction := &pb.CompactionRequest{Revision: deleted.Header.Revision, Physical: true}
	if _, err := kv.Compact(t.Context(), compaction); err != nil {
		t.Fatal(err)
	}
	if _, err := maintenance.Defragment(t.Context(), &pb.DefragmentRequest{}); err != nil {
		t.Fatal(err)
	}
	expect("after defragmenting", true)
	disarm := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE}
	if _, err := maintenance.Alarm(t.Context(), disarm); err != nil {
		t.Fatal(err)
	}
	expect("without the alarm", false)
}

// The expression is that of etcdDatabaseQuotaLowSpace in etcd's mixin, which is critical.
func TestAStoreWithoutAQuotaIsNotFullForEtcdsAlert(t *testing.T) {
	lowSpace := query{where: "etcd's alert", expression: "etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes * 100 > 95"}
	for quota, want := range map[string]bool{"0": false, "1": true} {
		store := harness.StartOrlop(t, harness.Flags("--quota-backend-bytes", quota))
		if now(t, store).fires(t, lowSpace, begin) != want {
			t.Errorf("with a quota of %s it fires: %v", quota, !want)
		}
	}
}

// now is what Prometheus has of a server that it has scraped once, but for histograms.
func now(t *testing.T, store *harness.Store) scraped {
	t.Helper()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(page(t, store)))
	if err != nil {
		t.Fatal(err)
	}
	var found scraped
	for name, family := range families {
		for _, metric := range family.GetMetric() {
			if metric.GetHistogram() != nil {
				continue
			}
			pairs := []string{}
			for _, label := range metric.GetLabel() {
				pairs = append(pairs, label.GetName(), label.GetValue())
			}
			value := metric.GetGauge().GetValue() + metric.GetCounter().GetValue()
			found.gauge(name, 1, func(int) float64 { return value }, pairs...)
		}
	}
	return found
}

// A server whose process has not seen a compaction since its start says 0 of it.
func TestAStoreThatNobodyCompactsIsAnAlert(t *testing.T) {
	const minutes = 240
	notCompacted := alert(t, "OrlopNotCompacted")
	unix := func(minute int) float64 { return float64(begin.Add(time.Duration(minute) * time.Minute).Unix()) }
	never := func(int) float64 { return 0 }
	grows := func(minute int) float64 { return float64(minute) }
	for _, test := range []struct {
		name                         string
		compacted, started, revision func(minute int) float64
		// fires are the hours at whose ends the alert fires.
		fires [3]bool
	}{
		{"never compacted", never, func(int) float64 { return unix(0) - 1 }, grows, [3]bool{true, true, true}},
		{"idle", never, func(int) float64 { return unix(0) - 1 }, never, [3]bool{}},
		{"compacted every 5 minutes", func(minute int) float64 { return unix(minute - minute%5) },
			func(int) float64 { return unix(0) }, grows, [3]bool{}},
		{"restarted after 90 minutes", never, func(minute int) float64 { return unix(min(minute/90, 1)*90) - 1 },
			grows, [3]bool{true, false, true}},
		{"compacted for the last time after an hour", func(minute int) float64 { return unix(min(minute, 60)) - 1 },
			func(int) float64 { return unix(0) }, grows, [3]bool{false, true, true}},
	} {
		var has scraped
		has.gauge("etcd_debugging_mvcc_db_compaction_last", minutes, test.compacted)
		has.gauge("process_start_time_seconds", minutes, test.started)
		has.gauge("etcd_debugging_mvcc_current_revision", minutes, test.revision)
		has.gauge("etcd_debugging_mvcc_compact_revision", minutes, test.compacted)
		has.gauge("etcd_server_is_leader", minutes, func(int) float64 { return 1 })
		for hour, want := range test.fires {
			if at := begin.Add(time.Duration(hour+1) * time.Hour); has.fires(t, notCompacted, at) != want {
				t.Errorf("%s: after %d hours OrlopNotCompacted fires: %v, expected %v", test.name, hour+1, !want, want)
			}
		}
	}
}

// It has compacted nothing itself.
func TestAServerThatHasLongFollowedIsNoAlertWhenItLeads(t *testing.T) {
	const minutes = 121
	var has scraped
	has.gauge("etcd_debugging_mvcc_db_compaction_last", minutes, func(int) float64 { return 0 })
	has.gauge("process_start_time_seconds", minutes, func(int) float64 { return float64(begin.Unix()) })
	has.gauge("etcd_debugging_mvcc_current_revision", minutes, func(minute int) float64 { return float64(minute) })
	has.gauge("etcd_debugging_mvcc_compact_revision", minutes, func(minute int) float64 { return float64(minute / 30) })
	has.gauge("etcd_server_is_leader", minutes, func(minute int) float64 { return float64(minute / 110) })
	if has.fires(t, alert(t, "OrlopNotCompacted"), begin.Add(2*time.Hour)) {
		t.Error("OrlopNotCompacted fires")
	}
}

func TestCompactionsThatAreNotCarriedOutAreAnAlertOfTheLeader(t *testing.T) {
	const minutes = 121
	for _, test := range []struct {
		stuckAt, leadsFrom int
		fires              bool
	}{{30, 0, true}, {110, 0, false}, {-1, minutes, false}, {-1, 100, false}, {-1, 50, true}} {
		var has scraped
		has.gauge("etcd_debugging_mvcc_compact_revision", minutes, func(minute int) float64 { return float64(minute) })
		has.gauge("orlop_reclaimed_revision", minutes, func(minute int) float64 { return float64(min(minute, test.stuckAt)) })
		has.gauge("etcd_server_is_leader", minutes, func(minute int) float64 {
			return float64(min(max(minute+1-test.leadsFrom, 0), 1))
		})
		if has.fires(t, alert(t, "OrlopNotReclaimed"), begin.Add(2*time.Hour)) != test.fires {
			t.Errorf("%+v: OrlopNotReclaimed fires: %v", test, !test.fires)
		}
	}
}

func TestWritesThatTheAlarmRefusesAreNoDamage(t *testing.T) {
	var has scraped
	has.gauge("grpc_server_handled_total", 11, func(minute int) float64 { return float64(minute) }, "grpc_code", "DataLoss")
	has.gauge("orlop_alarms", 11, func(int) float64 { return 1 }, "alarm", "CORRUPT")
	if has.fires(t, alert(t, "OrlopDataDamaged"), begin.Add(10*time.Minute)) {
		t.Error("OrlopDataDamaged fires")
	}
}

// Each of these is all that shows of the trouble.
func TestWhatOneSeriesAloneTellsIsAnAlert(t *testing.T) {
	const at = 30
	steady := func(value float64) func(int) float64 { return func(int) float64 { return value } }
	every := func(minutes int) func(int) float64 {
		return func(minute int) float64 { return float64(1 + minute/minutes) }
	}
	for _, test := range []struct {
		what, alert, series string
		labels              []string
		// lasts is for how many minutes the series is there.
		lasts int
		value func(minute int) float64
		fires bool
	}{
		{"the last pod has gone", "OrlopGone", "up", nil, 10, steady(1), true},
		{"a pod is there", "OrlopGone", "up", nil, at + 1, steady(1), false},
		{"two of three have gone", "OrlopAlone", "orlop_members", nil, at + 1, func(minute int) float64 { return float64(3 - 2*min(minute, 1)) }, true},
		{"one of three has", "OrlopAlone", "orlop_members", nil, at + 1, func(minute int) float64 { return float64(3 - min(minute, 1)) }, false},
		{"there never was another", "OrlopAlone", "orlop_members", nil, at + 1, steady(1), false},
		{"a term every minute", "OrlopLeaderChanges", "orlop_leader_term", nil, at + 1, every(1), true},
		{"a term every ten minutes", "OrlopLeaderChanges", "orlop_leader_term", nil, at + 1, every(10), false},
		{"a server that has just heard of its first leader", "OrlopLeaderChanges", "orlop_leader_term", nil, at + 1,
			func(minute int) float64 { return float64(minute / at * 100) }, false},
		{"damage on TiKV", "OrlopDataDamaged", "grpc_server_handled_total", []string{"grpc_code", "DataLoss"}, at + 1, every(5), true},
		{"a leader that had found damage has gone", "OrlopDamaged", "orlop_scrub_problems", nil, 10, steady(1), true},
		{"none was found", "OrlopDamaged", "orlop_scrub_problems", nil, at + 1, steady(0), false},
		{"calls that work", "OrlopDataDamaged", "grpc_server_handled_total", []string{"grpc_code", "OK"}, at + 1, every(5), false},
		{"no collection works", "OrlopSafePointStuck", "orlop_engine_reclaims_failed_total", nil, at + 1, every(1), true},
		{"one has failed", "OrlopSafePointStuck", "orlop_engine_reclaims_failed_total", nil, at + 1, every(20), false},
		{"somebody holds the safe point", "OrlopSafePointBehind", "orlop_engine_safe_point_lag_seconds", nil, at + 1, steady(3 * 3600), true},
		{"a long read does", "OrlopSafePointBehind", "orlop_engine_safe_point_lag_seconds", nil, at + 1, steady(1800), false},
		{"a store is not reached", "OrlopEngineUnreached", "orlop_engine_unreached", nil, at + 1, steady(1), true},
		{"all are", "OrlopEngineUnreached", "orlop_engine_unreached", nil, at + 1, steady(0), false},
		{"a disk that hangs", "OrlopEngineHangs", "orlop_engine_silence_seconds", nil, at + 1, steady(90), true},
		{"a slow commit", "OrlopEngineHangs", "orlop_engine_silence_seconds", nil, at + 1, steady(3), false},
		{"a region that is down", "OrlopRegionUnavailable", "orlop_engine_unavailable_regions", nil, at + 1, steady(1), true},
		{"all regions answer", "OrlopRegionUnavailable", "orlop_engine_unavailable_regions", nil, at + 1, steady(0), false},
		{"the alarm", "OrlopCorruptAlarm", "orlop_alarms", []string{"alarm", "CORRUPT"}, at + 1, steady(1), true},
		{"no alarm", "OrlopCorruptAlarm", "orlop_alarms", []string{"alarm", "CORRUPT"}, at + 1, steady(0), false},
	} {
		var has scraped
		has.gauge(test.series, test.lasts, test.value, test.labels...)
		if has.fires(t, alert(t, test.alert), begin.Add(at*time.Minute)) != test.fires {
			t.Errorf("%s: %s fires: %v", test.what, test.alert, !test.fires)
		}
	}
}

// A client that goes away now and then says nothing of the store.
func TestWritesWithoutAnAnswerAreAnAlertWhereTheyAreMany(t *testing.T) {
	undetermined := alert(t, "OrlopWritesUndetermined")
	for _, test := range []struct {
		begun, undetermined float64
		fires               bool
	}{{3, 3, true}, {0, 1, true}, {10_000, 1, false}, {10_000, 100, true}, {0, 0, false}, {100, 0, false}} {
		// All of it happens in the second minute.
		count := func(number float64) func(int) float64 {
			return func(minute int) float64 { return number * float64(min(minute, 1)) }
		}
		var has scraped
		has.gauge("orlop_writes_undetermined_total", 5, count(test.undetermined))
		has.gauge("grpc_server_started_total", 5, count(test.begun), "grpc_service", "etcdserverpb.KV", "grpc_method", "Txn")
		if has.fires(t, undetermined, begin.Add(4*time.Minute)) != test.fires {
			t.Errorf("%v of %v: OrlopWritesUndetermined fires: %v", test.undetermined, test.begun, !test.fires)
		}
	}
}
