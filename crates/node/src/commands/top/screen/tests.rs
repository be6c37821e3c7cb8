use ratatui::Terminal;
use ratatui::backend::TestBackend;
use server::observe::{
    CallState, HistogramState, MemberState, PartitionState, PrefixState, State, WatchState, WatcherState,
};

use super::*;

fn prefix(prefix: &str, per_second: f64) -> PrefixState {
    PrefixState { prefix: prefix.to_owned(), per_second }
}

fn histogram(count: u64) -> HistogramState {
    HistogramState { bounds: vec![0.001, 0.002, 0.004], counts: vec![count, count, 0, 0] }
}

fn call(method: &str, started: u64) -> CallState {
    CallState { method: method.to_owned(), started, seconds: histogram(started / 2), ..CallState::default() }
}

fn partition(id: u32, start: &str, end: Option<&str>, owner: Option<&str>, events: u64) -> PartitionState {
    let (start, end) = (start.to_owned(), end.map(str::to_owned));
    let owner = owner.map(str::to_owned);
    PartitionState { id, start, end, owner, events, bytes: 100 * events, revision: Some(1_002_000) }
}

/// The state of a server in a fleet of two, after this many more writes.
fn state(writes: u64) -> State {
    let members = ["a", "b"].map(|name| MemberState {
        name: name.to_owned(),
        id: format!("{name}1234"),
        version: "0.1.0".to_owned(),
        client_urls: vec![format!("http://{name}:2379")],
    });
    let mut state = State {
        version: "0.1.0".to_owned(),
        name: "a".to_owned(),
        at_millis: 5000 * writes,
        revision: 1_000_000 + i64::try_from(writes).unwrap() * 2000,
        compacted: Some(990_000),
        keys: 123_456,
        term: 3,
        leads: true,
        leader: Some("a".to_owned()),
        members: Some(members.to_vec()),
        calls: vec![
            call("/etcdserverpb.KV/Range", 200 * writes),
            call("/etcdserverpb.KV/Put", 2000 * writes),
        ],
        watch: WatchState { streams: 2, watchers: 30, events: 10 * writes, ..WatchState::default() },
        partitions: vec![
            partition(1, "", Some("/registry/events/"), Some("a"), 0),
            partition(2, "/registry/events/", Some("/registry/pods/"), Some("b"), 1500 * writes),
            partition(3, "/registry/pods/", None, None, 500 * writes),
        ],
        slowest_watchers: vec![WatcherState {
            client: "kubelet-7 (10.0.0.7)".to_owned(),
            prefix: "/registry/pods/".to_owned(),
            revisions: 1234,
            events: 1234,
            bytes: 3 << 20,
            reads_history: false,
        }],
        ..State::default()
    };
    state.hot.writes =
        vec![prefix("/registry/events/default/", 300.0), prefix("/registry/pods/blue/", 100.0)];
    state.hot.reads = vec![prefix("", 40.0), prefix("/registry/pods/blue/", 0.4)];
    state.engine.total_bytes = 3 << 30;
    state.engine.live_bytes = 1 << 30;
    state.engine.commit_seconds = histogram(100 * writes);
    state
}

fn view() -> View {
    let summary = Summary::of(Some(&state(0)), state(1));
    View { url: "http://a:2381".to_owned(), summary: Some(summary), lost: None }
}

/// What a terminal of this size shows.
fn shown_at(width: u16, height: u16, view: &View) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(view, frame.area(), frame.buffer_mut())).unwrap();
    lines_of(terminal.backend().buffer())
}

#[test]
fn a_terminal_shows_how_the_server_is_and_where_the_load_goes() {
    let shown = shown_at(96, 40, &view());
    let expected = "\
a  http://a:2381  orlop 0.1.0  term 3  leads

store   revision 1,002,000  400/s   123,456 keys   compacted at 990,000
engine  3.0 GiB, 1.0 GiB live, no quota   0 waiting
        commits 40.0/s p50 1.00 ms p99 1.98 ms   fsyncs 0.0/s p50 - p99 -
watch   30 watchers on 2 streams, 0 read history   2.0/s events   late by p50 - p99 -
";
    assert!(shown.starts_with(&expected.replace("2.0/s events", "2.0 events/s")), "{shown}");
    let rows = [
        "CALLS                                                calls/s    failed/s         p50         p99",
        "KV/Put                                                   400         0.0     1.00 ms     1.98 ms",
        "KV/Range                                                40.0         0.0     1.00 ms     1.98 ms",
        "HOTTEST PREFIXES                                                            writes/s     reads/s",
        "/registry/events/default/                                                        300           -",
        "/registry/pods/blue/                                                             100         0.4",
        "(keys without a /)                                                                 -        40.0",
    ];
    for row in rows {
        assert!(shown.lines().any(|line| line == row), "{row} is not in\n{shown}");
    }
    for row in [
        ["   1  before /registry/events/", "a", "0.0", "0 B", "1,002,000"],
        ["   2  /registry/events/ to /registry/", "b", "300", "29.3 KiB", "1,002,000"],
        ["   3  from /registry/pods/", "nobody", "100", "9.8 KiB", "1,002,000"],
        ["kubelet-7 (10.0.0.7)", "/registry/pods/", "1,234", "3.0 MiB", "memory"],
        ["a", "leads", "a1234", "0.1.0", "http://a:2379"],
    ] {
        let has = |line: &str| line.starts_with(row[0]) && row.iter().all(|part| line.contains(part));
        assert!(shown.lines().any(has), "{row:?} is not in\n{shown}");
    }
}

#[test]
fn an_estimate_of_the_size_is_not_said_to_be_live_and_none_is_not_nothing() {
    for (total_bytes, line) in
        [(3 << 30, "engine  about 3.0 GiB, no quota"), (0, "engine  size not known, no")]
    {
        let mut state = state(1);
        (state.engine.total_bytes, state.engine.size_is_estimate) = (total_bytes, true);
        let shown = shown_at(96, 40, &View { summary: Some(Summary::of(None, state)), ..view() });
        assert!(shown.contains(line), "{shown}");
    }
}

#[test]
fn a_small_terminal_shows_of_each_table_what_matters_most() {
    let mut state = state(1);
    state.partitions = (0..100).map(|id| partition(id, "/x", None, Some("a"), u64::from(id % 97))).collect();
    let summary = Some(Summary::of(Some(&State::default()), state));
    let shown = shown_at(80, 24, &View { summary, ..view() });
    assert!(shown.lines().count() <= 24, "{shown}");
    let partitions: Vec<&str> = shown.lines().filter(|line| line.contains("from /x")).collect();
    let busiest = partitions.iter().all(|line| line.trim_start().starts_with('9'));
    assert!(!partitions.is_empty() && busiest && partitions.is_sorted(), "{shown}");
    let left_out = format!("PARTITIONS ({} more)", 100 - partitions.len());
    for title in ["CALLS", "HOTTEST PREFIXES", &left_out, "SLOWEST WATCHERS", "MEMBERS"] {
        assert!(shown.contains(title), "{title} is not in\n{shown}");
    }
    // Of any size something is shown.
    for (width, height) in [(1, 1), (10, 3), (80, 7), (20, 30)] {
        shown_at(width, height, &view());
    }
}

#[test]
fn a_server_that_is_gone_is_said_to_be_and_what_was_known_stays() {
    let lost = Some(Lost { for_seconds: 12, reason: "connection refused".to_owned() });
    let shown = shown_at(110, 40, &View { lost, ..view() });
    let said = " no answer for 12 s, trying again, what is shown is old: connection refused";
    assert!(shown.lines().nth(1).is_some_and(|line| line.trim_end() == said), "{shown}");
    assert!(shown.contains("revision 1,002,000"), "{shown}");
    let lost = Some(Lost { for_seconds: 0, reason: "connection refused".to_owned() });
    let shown = shown_at(80, 4, &View { url: "http://a:1".to_owned(), summary: None, lost });
    assert_eq!(shown, "orlop top  http://a:1\n no answer for 0 s, trying again: connection refused\n");
}

#[test]
fn text_without_a_terminal_has_every_row() {
    let mut state = state(1);
    state.partitions = (0..1024).map(|id| partition(id, "/x", None, Some("a"), 1)).collect();
    let summary = Some(Summary::of(None, state));
    let text = text(&View { summary, ..view() });
    assert_eq!(text.lines().filter(|line| line.contains("from /x")).count(), 1024);
    assert!(text.ends_with("http://b:2379\n") && !text.contains("more)"), "{text}");
}

#[test]
fn text_without_a_terminal_has_every_cell_whole() {
    let mut state = state(1);
    let client = "kube-apiserver-etcd-client (2001:db8:1234:5678::1)";
    state.slowest_watchers[0].client = client.to_owned();
    let text = text(&View { summary: Some(Summary::of(None, state)), ..view() });
    assert!(text.contains(client), "{text}");
}

#[test]
fn nothing_that_somebody_chose_as_a_name_reaches_the_terminal_as_a_command() {
    let mut state = state(1);
    state.name = "evil\u{1b}[2Jname".to_owned();
    state.slowest_watchers[0].client = "\u{1b}]0;title\u{7}".to_owned();
    state.hot.writes = vec![prefix("/a\r\n/", 1.0)];
    let view = View { summary: Some(Summary::of(None, state)), ..view() };
    for shown in [shown_at(110, 40, &view), text(&view)] {
        assert!(shown.contains("evil[2Jname"), "{shown}");
        let control = shown.chars().find(|character| character.is_control() && *character != '\n');
        assert_eq!(control, None, "{shown}");
    }
}

#[test]
fn rows_are_shared_out_evenly_to_who_wants_them() {
    for (wanted, room, given) in [
        (vec![2, 3], 10, vec![2, 3]),
        (vec![1, 100, 100], 11, vec![1, 5, 5]),
        (vec![5, 0, 5], 5, vec![3, 0, 2]),
        (vec![5, 5], 0, vec![0, 0]),
    ] {
        assert_eq!(shares(&wanted, room), given, "{wanted:?} in {room}");
    }
}

/// A restore bumps revisions by a billion.
#[test]
fn a_long_number_is_shown_whole() {
    let mut state = state(1);
    state.partitions[0].revision = Some(1_000_090_213);
    let shown = shown_at(96, 40, &View { summary: Some(Summary::of(None, state)), ..view() });
    assert!(shown.contains(" 1,000,090,213\n"), "{shown}");
}
