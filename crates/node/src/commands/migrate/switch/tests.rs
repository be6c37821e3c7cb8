use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;

use engine::fault::{CommitFault, FaultEngine, FaultRates, ReadFault};
use engine::{Engine, MemoryEngine};
use futures_util::FutureExt;
use model::KeyMeta;
use partition::Migration;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::*;
use crate::commands::OperatorCommand;
use crate::commands::migrate::MigrateArguments;
use crate::commands::migrate::stop::Stop;
use crate::commands::store::Founding;
use crate::config::{self, Command};
use crate::{App, Running, World};

struct Line(Vec<String>);

impl config::Source for Line {
    fn arguments(&self) -> Vec<OsString> {
        self.0.iter().map(Into::into).collect()
    }

    fn variables(&self) -> Vec<(OsString, OsString)> {
        Vec::new()
    }

    fn read_file(&self, _: &Path) -> io::Result<String> {
        Err(io::ErrorKind::NotFound.into())
    }
}

fn read(line: &[&str]) -> Command {
    config::read(&Line(line.iter().map(|word| (*word).to_owned()).collect())).unwrap()
}

async fn open<'a>(founding: &Founding, arguments: &'a MigrateArguments) -> Result<Mover<'a>, MigrateFailure> {
    let source = Source::connect(&arguments.from).await?;
    Mover::open((&arguments.from, "here"), source, founding, Stop::listen().unwrap()).await
}

async fn move_to(founding: &Founding, arguments: &MigrateArguments) -> Result<Moved, MigrateFailure> {
    switch(&mut open(founding, arguments).await?, false).await
}

/// A server: its URL, and what ends it.
async fn serve([engine, other]: [&str; 2]) -> (String, Running) {
    let line = [engine, other, "--listen-client-urls=http://127.0.0.1:0"];
    let Command::Serve(config) = read(&line) else { panic!("no server") };
    let app = App::build(&config, World::default()).await.unwrap();
    let url = app.listen_urls().next().unwrap().to_string();
    (url, app.start())
}

fn to_move(from: &str, dir: &Path) -> MigrateArguments {
    let (from, dir) = (format!("--from={from}"), format!("--data-dir={}", dir.display()));
    let Command::Operate(command) = read(&["migrate", &from, &dir]) else { panic!("no command") };
    let OperatorCommand::Migrate(arguments) = *command else { panic!("another command") };
    arguments
}

/// Where a store is founded, in memory instead of the directory.
async fn in_memory(arguments: &MigrateArguments) -> Founding {
    let mut founding = arguments.store.write(&arguments.splits).await.unwrap();
    founding.engine.close().await;
    founding.engine = Arc::new(MemoryEngine::new());
    founding
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_says_whether_there_is_a_store_whichever_batch_is_not_clearly_answered() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--name=a"]).await;
    let arguments = to_move(&from, temp.path());
    let mut founding = in_memory(&arguments).await;
    for fault in [CommitFault::UndeterminedApplied, CommitFault::UndeterminedNotApplied] {
        let mut batches = 0;
        loop {
            let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
            engine.script_commits(std::iter::repeat_n(CommitFault::Pass, batches).chain([fault]));
            founding.engine = engine.clone();
            let moved = move_to(&founding, &arguments).await;
            let snapshot = engine.snapshot().await.unwrap();
            let there = Migration::look(snapshot.as_ref(), &founding.space).await;
            let is_store = there == Err(MigrationFailure::Occupied(ImportFailure::NotEmpty));
            assert_eq!(moved.is_ok(), is_store, "{fault:?} of batch {batches}: {:?}", moved.err());
            if engine.counts().undetermined == 0 {
                break;
            }
            batches += 1;
        }
        assert!(batches > 3, "it begins, copies, ends and founds");
    }
    running.drain().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_have_outlived_their_leases_are_in_the_way_and_the_leases_are_named() {
    let temp = tempfile::tempdir().unwrap();
    let (old, new) = (temp.path().join("old"), temp.path().join("new"));
    let of_old = to_move("unused", &old);
    let founding = of_old.store.found(&of_old.splits).await.unwrap();
    let mut import = founding.import().await.unwrap();
    let two = Revision::new(2);
    // The first hangs on none.
    for (lease, key) in (0..).map(LeaseId).zip(b'a'..=b'w') {
        let meta = KeyMeta { create_revision: two, mod_revision: two, version: 1, lease, value_len: 1 };
        import.live(&Key::new(vec![key]).unwrap(), &meta, b"x").await.unwrap();
    }
    import.finish(Revision::new(3)).await.unwrap();
    founding.engine.close().await;
    let (from, running) = serve(["--engine=embedded", &format!("--data-dir={}", old.display())]).await;
    let arguments = to_move(&from, &new);
    let founding = in_memory(&arguments).await;
    let mut mover = open(&founding, &arguments).await.unwrap();
    let equal = compare(&mut mover).await.unwrap().unwrap();
    // Other keys go meanwhile, as those of Kubernetes' events do.
    let other = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    KvClient::new(arguments.from.connect(&from).await.unwrap()).delete_range(other).await.unwrap();
    let failure = end_when_still(&mut mover, equal).await.err().unwrap().to_string();
    assert!(failure.contains("with \"lease\":1, \"lease\":2, "), "{failure}");
    assert!(failure.contains(", \"lease\":20 and 2 more: "), "{failure}");
    running.drain().await.unwrap();
}

/// Puts two keys, a hundred times. They are as long as a request takes, and the answer of a watch is longer: it comes in two pieces.
async fn write(channel: Channel) {
    let mut kv = KvClient::new(channel);
    let put = |key: &'static str| {
        let put = PutRequest { key: key.into(), value: vec![0; 499_975].into(), ..PutRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let both = TxnRequest { success: vec![put("a"), put("b")], ..TxnRequest::default() };
    for _ in 0..100 {
        kv.txn(both.clone()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_compared_between_two_pieces_of_a_revision() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--max-request-bytes=1000000"]).await;
    let arguments = to_move(&from, temp.path());
    let founding = in_memory(&arguments).await;
    let mut writer = JoinSet::new();
    writer.spawn(write(arguments.from.connect(&from).await.unwrap()));
    let mut mover = open(&founding, &arguments).await.unwrap();
    let written = loop {
        if let Some(written) = writer.try_join_next() {
            break written;
        }
        compare(&mut mover).await.unwrap();
    };
    written.unwrap();
    running.drain().await.unwrap();
}

#[cfg(feature = "tikv")]
#[tokio::test(flavor = "multi_thread")]
async fn a_newest_revision_that_tikv_would_not_take_is_refused_until_there_is_another() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--name=a"]).await;
    let arguments = to_move(&from, temp.path());
    let to_tikv = read(&["migrate", "--from=a:1", "--engine=tikv", "--pd-endpoints=pd:1"]);
    let Command::Operate(command) = to_tikv else { panic!("no command") };
    let OperatorCommand::Migrate(to_tikv) = *command else { panic!("another command") };
    let mut founding = in_memory(&arguments).await;
    founding.revision_limit = to_tikv.store.revision_limit();
    let mut kv = KvClient::new(arguments.from.connect(&from).await.unwrap());
    for byte in b'a'..=b'g' {
        kv.put(PutRequest { key: vec![byte; 1 << 20].into(), ..PutRequest::default() }).await.unwrap();
    }
    let all = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false };
    kv.delete_range(all).await.unwrap();
    assert!(matches!(move_to(&founding, &arguments).await, Err(MigrateFailure::LargeRevision(7))));
    kv.put(PutRequest { key: "any".into(), ..PutRequest::default() }).await.unwrap();
    assert_eq!(move_to(&founding, &arguments).await.unwrap().keys, 1);
    running.drain().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_to_stop_after_the_comparison_gets_no_store() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--name=a"]).await;
    let arguments = to_move(&from, temp.path());
    let founding = in_memory(&arguments).await;
    let mut mover = open(&founding, &arguments).await.unwrap();
    let equal = compare(&mut mover).await.unwrap().unwrap();
    mover.stop.ask();
    assert!(matches!(end_when_still(&mut mover, equal).await, Err(MigrateFailure::Stopped)));
    assert_eq!(move_to(&founding, &arguments).await.unwrap().keys, 0, "it goes on");
    running.drain().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_is_stopped_leaves_the_fence_when_another_one_has_gone_on() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--name=a"]).await;
    let arguments = to_move(&from, temp.path());
    let mut founding = in_memory(&arguments).await;
    let engine = Arc::new(FaultEngine::new(founding.engine));
    founding.engine = engine.clone();
    let mut first = open(&founding, &arguments).await.unwrap();
    first.run(Until::CaughtUp).await.unwrap();
    first.stop.ask();
    assert!(matches!(switch(&mut first, true).await, Err(MigrateFailure::Stopped)));
    assert!(!first.source.is_fenced().await.unwrap());
    move_to(&founding, &arguments).await.unwrap();
    assert!(matches!(switch(&mut first, true).await, Err(MigrateFailure::Fenced(_))));
    assert!(first.source.is_fenced().await.unwrap());
    assert!(first.unfence().await);
    engine.script_reads([ReadFault::Unavailable]);
    assert!(matches!(switch(&mut first, true).await, Err(MigrateFailure::Fenced(_))), "or may have");
    running.drain().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_is_stopped_does_not_wait_for_the_source() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--name=a"]).await;
    let arguments = to_move(&from, temp.path());
    let founding = in_memory(&arguments).await;
    let mut mover = open(&founding, &arguments).await.unwrap();
    mover.stop.ask();
    // An answer of the source takes more than one poll.
    assert!(matches!(mover.run(Until::Stopped).now_or_never(), Some(Ok(Ended::Stopped))));
    let opening = Mover::open((&arguments.from, "here"), mover.source, &founding, mover.stop);
    assert!(matches!(opening.now_or_never(), Some(Err(MigrateFailure::Stopped))));
    running.drain().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_that_fails_is_waited_for_and_deletions_are_followed_many_at_a_time() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--name=a"]).await;
    let arguments = to_move(&from, temp.path());
    let (mut founding, engine) =
        (in_memory(&arguments).await, Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new()))));
    founding.engine = engine.clone();
    let mut mover = open(&founding, &arguments).await.unwrap();
    mover.run(Until::CaughtUp).await.unwrap();
    let mut kv = KvClient::new(arguments.from.connect(&from).await.unwrap());
    for number in 0..100 {
        kv.put(PutRequest { key: format!("k{number}").into(), ..PutRequest::default() }).await.unwrap();
    }
    engine.script_commits([CommitFault::UndeterminedApplied]);
    mover.run(Until::CaughtUp).await.unwrap();
    engine.script_reads([ReadFault::Unavailable]);
    let mut equal = compare(&mut mover).await.unwrap().unwrap();
    assert_eq!((equal.keys, engine.counts().undetermined, engine.counts().read_errors), (100, 1, 1));
    kv.delete_range(DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false })
        .await
        .unwrap();
    // Takes no time here, and is counted.
    engine.inject(FaultRates { delayed: 1000, ..FaultRates::default() }, 1);
    assert!(follow_deletions(&mut mover, &mut equal).await.unwrap());
    assert_eq!((equal.keys, engine.counts().delayed), (0, 5), "two snapshots, a read of each, and a commit");
    running.drain().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_during_the_last_batch_is_told_also_when_the_member_has_gone_that_was_asked() {
    let temp = tempfile::tempdir().unwrap();
    let (gone, going) = serve(["--engine=memory", "--name=a"]).await;
    let (other, running) = serve(["--engine=memory", "--name=b"]).await;
    let arguments = to_move(&format!("{gone},{other}"), temp.path());
    let mut mover = open(&in_memory(&arguments).await, &arguments).await.unwrap();
    let switched = mover.newest();
    going.drain().await.unwrap();
    let put = PutRequest { key: "late".into(), ..PutRequest::default() };
    KvClient::new(arguments.from.connect(&other).await.unwrap()).put(put).await.unwrap();
    assert!(matches!(check_nothing_came_late(&mut mover, switched).await, Err(MigrateFailure::Late { .. })));
    running.drain().await.unwrap();
    assert!(check_nothing_came_late(&mut mover, switched).await.is_ok(), "a source may be shut down by now");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_is_stopped_while_it_copies_anew_does_not_say_that_it_has_everything() {
    let temp = tempfile::tempdir().unwrap();
    let (from, running) = serve(["--engine=memory", "--name=a"]).await;
    let arguments = to_move(&from, temp.path());
    let mut mover = open(&in_memory(&arguments).await, &arguments).await.unwrap();
    mover.run(Until::CaughtUp).await.unwrap();
    mover.stop.ask();
    arguments.follow(&mut mover).await.unwrap();
    mover.migration.start(mover.newest()).await.unwrap();
    assert!(matches!(arguments.follow(&mut mover).await, Err(MigrateFailure::Stopped)));
    running.drain().await.unwrap();
}
