//! `orlop backup` and `orlop restore`: what an operator gets back, and what is said when something is in the way.

#![allow(clippy::unwrap_used, reason = "a test whose equipment breaks has failed")]

mod authority;
mod clients;
#[cfg(feature = "cluster-tests")]
mod cluster;
#[cfg(feature = "cluster-tests")]
mod members;
mod program;
mod single;

use std::path::Path;
use std::process::{Command, Output, Stdio};

use authority::Authority;
use clients::together;
use program::{Program, failed, limited, output, succeeded, text};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeResponse, WatchCreateRequest, WatchRequest,
};
use proto::mvccpb::KeyValue;
use single::{all, start, stop};
use tonic::transport::Channel;

const BUMP: i64 = 1_000_000_000;

async fn put(channel: &Channel, key: &str, value: &[u8], lease: i64) {
    let put = PutRequest {
        key: key.to_owned().into(),
        value: value.to_vec().into(),
        lease,
        ..PutRequest::default()
    };
    KvClient::new(channel.clone()).max_decoding_message_size(1 << 30).put(put).await.unwrap();
}

/// Something of everything: 100 keys on two leases, some of them written twice, one deleted; revision 121. The first key is of the
/// revisions 2 and 102.
async fn fill(channel: &Channel) {
    for id in [7, -8] {
        LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 3600, id }).await.unwrap();
    }
    let create = async |number: usize| {
        let lease = [0, 7, -8][number % 3];
        put(channel, &format!("/registry/{number:03}"), &noise(number as u64, 30_000), lease).await;
    };
    together((0..100).map(create)).await;
    let again = async |number| put(channel, &format!("/registry/{number:03}"), b"again", 0).await;
    together((0..19).map(again)).await;
    let delete = DeleteRangeRequest { key: "/registry/099".into(), ..DeleteRangeRequest::default() };
    KvClient::new(channel.clone()).delete_range(delete).await.unwrap();
}

/// Bytes that do not get smaller by compression.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..len).map(|_| next()).collect()
}

async fn ttl(channel: &Channel, id: i64) -> (i64, usize) {
    let asked = LeaseTimeToLiveRequest { id, keys: true };
    let answer = LeaseClient::new(channel.clone()).lease_time_to_live(asked).await.unwrap().into_inner();
    (answer.granted_ttl, answer.keys.len())
}

fn backup(address: &str, to: &Path, flags: &[&str]) -> Output {
    let (endpoint, to) = (format!("--endpoints=http://{address}"), format!("--to={}", to.display()));
    output(&[&["backup", &endpoint, &to], flags].concat(), &[])
}

fn restore(file: &Path, dir: &Path, flags: &[&str]) -> Output {
    let (file, dir) = (file.display().to_string(), format!("--data-dir={}", dir.display()));
    output(&[&["restore", &file, &dir], flags].concat(), &[])
}

/// Deletes the keys from `from` to before `end`, and compacts at the revision of that: as kube-apiserver does every five
/// minutes.
async fn delete_and_compact(channel: &Channel, (from, end): (&str, &str)) {
    let mut kv = KvClient::new(channel.clone());
    let delete =
        DeleteRangeRequest { key: from.to_owned().into(), range_end: end.to_owned().into(), prev_kv: false };
    let revision = kv.delete_range(delete).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
}

/// A backup of what changed since another one.
fn since(address: &str, previous: &Path, to: &Path, flags: &[&str]) -> Output {
    backup(address, to, &[&["--since", &previous.display().to_string()], flags].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_comes_back_with_everything_and_at_revisions_that_nobody_has_seen() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    let before = all(&channel).await;
    let file = temp.path().join("a.backup");
    let said = succeeded(&backup(&address, &file, &[]));
    assert_eq!(said, format!("backed up 99 keys and 2 leases at revision 121 to {}\n", file.display()));
    // What comes later is not in it, and its revisions are never met again.
    put(&channel, "/registry/later", b"x", 0).await;
    drop(channel);
    stop(server);

    let new = temp.path().join("new");
    let said = succeeded(&restore(&file, &new, &[]));
    let expected = format!("restored 99 keys and 2 leases at revision {} to {}\n", BUMP + 121, new.display());
    assert_eq!(said, expected);
    let checked = output(&["check", "--data-dir", &new.display().to_string()], &[]);
    assert!(succeeded(&checked).ends_with(": everything is as it should be\n"));

    let (server, _, channel) = start(&new).await;
    let after = all(&channel).await;
    assert_eq!(after.kvs, before.kvs);
    assert_eq!(after.header.unwrap().revision, BUMP + 121);
    assert_eq!((ttl(&channel, 7).await, ttl(&channel, -8).await), ((3600, 27), (3600, 27)));
    // A client that watches from where it was is told to list anew, and never sees older data.
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    let create = WatchCreateRequest {
        key: "/registry/000".into(),
        start_revision: 122,
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    sender.send(create).await.unwrap();
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    let mut answers = WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner();
    assert!(answers.message().await.unwrap().unwrap().created);
    let cancelled = answers.message().await.unwrap().unwrap();
    assert!(cancelled.canceled && cancelled.events.is_empty(), "{cancelled:?}");
    assert_eq!(cancelled.compact_revision, BUMP + 121);
    drop((answers, sender));
    put(&channel, "/registry/000", b"new", 0).await;
    let after = all(&channel).await;
    let first = after.kvs.first().unwrap();
    assert_eq!((first.mod_revision, first.create_revision, first.version), (BUMP + 122, 2, 3));
    drop(channel);
    stop(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_broke_off_anywhere_is_gone_on_with_at_its_revision() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    let file = temp.path().join("a.backup");
    succeeded(&backup(&address, &file, &[]));
    let whole = std::fs::read(&file).unwrap();
    assert!(whole.len() > 2 << 20, "{} bytes are some blocks", whole.len());
    put(&channel, "/registry/later", b"x", 0).await;
    let again = temp.path().join("b.backup");
    let partial = temp.path().join("b.backup.partial");
    for cut in [whole.len() / 2, whole.len() - 5] {
        std::fs::write(&partial, &whole[..cut]).unwrap();
        let refused = failed(&backup(&address, &again, &[]));
        assert!(refused.contains("go on with it with --resume, or delete it"), "{refused}");
        succeeded(&backup(&address, &again, &["--resume"]));
        let said = succeeded(&output(&["restore", "--dry-run", &again.display().to_string()], &[]));
        assert!(said.contains("is whole: 99 keys of ") && said.ends_with("at revision 121\n"), "{said}");
        assert!(!partial.exists());
        std::fs::remove_file(&again).unwrap();
    }
    // One that had no keys yet has nothing to go on with.
    std::fs::write(&partial, &whole[..40]).unwrap();
    let refused = failed(&backup(&address, &again, &["--resume"]));
    assert!(refused.contains("delete it and back up again"), "{refused}");
    // And once its revision is compacted, it is over.
    std::fs::write(&partial, &whole[..whole.len() / 2]).unwrap();
    let compact = CompactionRequest { revision: 122, physical: true };
    KvClient::new(channel.clone()).compact(compact).await.unwrap();
    let refused = failed(&backup(&address, &again, &["--resume"]));
    assert!(refused.contains("the server has compacted revision 121 while it was backed up"), "{refused}");
    // But not for one that lacked its name alone.
    std::fs::write(&partial, &whole).unwrap();
    let (_other, elsewhere, _) = start(&temp.path().join("other")).await;
    assert!(failed(&backup(&elsewhere, &again, &["--resume"])).contains("begun from another store"));
    succeeded(&backup(&address, &again, &["--resume"]));
    assert!(std::fs::read(&again).unwrap() == whole && !partial.exists());
    drop(channel);
    stop(server);
}

/// Behind a restart only the engine tells of the backup's revision, and the server sends empty pieces while it passes over them.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_gone_on_with_over_deleted_keys_before_and_behind_where_it_broke_off() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path().join("store"), temp.path().join("a.backup"));
    let (server, address, channel) = start(&dir).await;
    fill(&channel).await;
    for (start, end) in [("/a", "/b"), ("/y", "/z")] {
        let keys = Vec::from_iter((0..200).map(|number| format!("{start}{number}")));
        together(keys.iter().map(|key| put(&channel, key, b"x", 0))).await;
        let delete = DeleteRangeRequest { key: start.into(), range_end: end.into(), prev_kv: false };
        KvClient::new(channel.clone()).delete_range(delete).await.unwrap();
    }
    succeeded(&backup(&address, &file, &[]));
    put(&channel, "/registry/later", b"x", 0).await;
    drop(channel);
    stop(server);
    let whole = std::fs::read(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    std::fs::write(temp.path().join("a.backup.partial"), &whole[..whole.len() / 2]).unwrap();

    let (server, address, channel) = start(&dir).await;
    succeeded(&backup(&address, &file, &["--resume"]));
    assert!(std::fs::read(&file).unwrap() == whole);
    drop(channel);
    stop(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_not_gone_on_with_when_the_store_was_put_back_meanwhile() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, copy) = (temp.path().join("store"), temp.path().join("copy"));
    let (server, _, channel) = start(&dir).await;
    fill(&channel).await;
    drop(channel);
    stop(server);
    std::fs::create_dir(&copy).unwrap();
    for entry in std::fs::read_dir(&dir).unwrap() {
        let name = entry.unwrap().file_name();
        std::fs::copy(dir.join(&name), copy.join(&name)).unwrap();
    }
    let (server, address, channel) = start(&dir).await;
    put(&channel, "/registry/000", b"one", 0).await;
    let file = temp.path().join("a.backup");
    succeeded(&backup(&address, &file, &[]));
    drop(channel);
    stop(server);
    let whole = std::fs::read(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    let partial = temp.path().join("a.backup.partial");
    std::fs::write(&partial, &whole[..whole.len() / 2]).unwrap();

    let (server, address, channel) = start(&copy).await;
    put(&channel, "/registry/098", b"other", 0).await;
    let refused = failed(&backup(&address, &file, &["--resume"]));
    assert!(refused.contains("the store was put back since; delete it and back up again"), "{refused}");
    assert!(partial.exists() && !file.exists());
    drop(channel);
    stop(server);
}

async fn grant(channel: &Channel) -> i64 {
    let grant = LeaseGrantRequest { ttl: 3600, id: 0 };
    LeaseClient::new(channel.clone()).lease_grant(grant).await.unwrap().into_inner().id
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_that_are_granted_while_a_backup_begins_are_in_it() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    // So that listing them takes a moment.
    let another = async |_| {
        grant(&channel).await;
    };
    together((0..200).map(another)).await;
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..8 {
        let channel = channel.clone();
        clients.spawn(async move {
            for number in 0..u64::MAX {
                let lease = grant(&channel).await;
                put(&channel, &format!("/registry/{client}/{number}"), b"x", lease).await;
            }
        });
    }
    let file = temp.path().join("a.backup");
    succeeded(&backup(&address, &file, &[]));
    succeeded(&output(&["restore", "--dry-run", &file.display().to_string()], &[]));
    clients.shutdown().await;
    drop(channel);
    stop(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_leases_that_come_and_go_while_a_backup_begins_are_in_it_and_end_after_a_restore() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    // So that listing them takes a moment.
    together((0..2000).map(async |_| _ = grant(&channel).await)).await;
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..32 {
        let channel = channel.clone();
        clients.spawn(async move {
            loop {
                let id = grant(&channel).await;
                put(&channel, &format!("/lock/{client}"), b"x", id).await;
                LeaseClient::new(channel.clone()).lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
            }
        });
    }
    // Nearly each backup has some.
    let with_ended_leases = |round: usize| {
        let (file, new) = (temp.path().join(format!("{round}.backup")), temp.path().join(format!("{round}")));
        succeeded(&backup(&address, &file, &[]));
        let said: serde_json::Value =
            serde_json::from_str(&succeeded(&restore(&file, &new, &["-o=json"]))).unwrap();
        let [keys, ending] = ["keys", "keys_of_ended_leases"].map(|name| said[name].as_u64().unwrap());
        (ending > 0).then_some((new, keys - ending))
    };
    let (new, lasting) = (0..50).find_map(with_ended_leases).expect("a lease has ended during a backup");
    clients.shutdown().await;
    drop(channel);
    stop(server);
    succeeded(&output(&["check", &format!("--data-dir={}", new.display())], &[]));
    let (server, _, channel) = start(&new).await;
    while all(&channel).await.kvs.len() as u64 > lasting {
        clients::pause().await;
    }
    drop(channel);
    stop(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_takes_connections_and_says_nothing_is_passed_over() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, _) = start(&temp.path().join("old")).await;
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let both = format!("{},{address}", frozen.local_addr().unwrap());
    succeeded(&backup(&both, &temp.path().join("a.backup"), &[]));
    stop(server);
}

/// Goes on with a backup that was killed. One that has no keys yet is begun anew, as the refusal says.
fn go_on(partial: &Path, backup: impl Fn(&[&str]) -> Output) {
    let resumed = backup(&["--resume"]);
    if resumed.status.success() {
        return;
    }
    let refused = failed(&resumed);
    assert!(refused.contains("delete it and back up again"), "{refused}");
    std::fs::remove_file(partial).unwrap();
    succeeded(&backup(&[]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_killed_leaves_nothing_under_its_name() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    drop(channel);
    let file = temp.path().join("a.backup");
    let partial = temp.path().join("a.backup.partial");
    let mut command = Command::new(env!("CARGO_BIN_EXE_orlop"));
    command.args(["backup", &format!("--endpoints=http://{address}"), &format!("--to={}", file.display())]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // As soon as there is something of it. It may have been faster than that.
    while !partial.exists() && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    child.kill().unwrap();
    // What has the name is whole, as is seen below: also where the kill came between that and its end.
    if !child.wait().unwrap().success() && !file.exists() {
        go_on(&partial, |flags| backup(&address, &file, flags));
    }
    let said = succeeded(&output(&["restore", "--dry-run", &file.display().to_string()], &[]));
    assert!(said.contains("is whole: 99 keys"), "{said}");
    stop(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_gets_full_is_named_and_leaves_nothing_that_looks_whole() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    drop(channel);
    let file = temp.path().join("a.backup");
    let (endpoint, to) = (format!("--endpoints=http://{address}"), format!("--to={}", file.display()));
    // Before there is a whole block of keys, and after that.
    let refused = failed(&limited(1000, &["backup", &endpoint, &to]));
    assert!(refused.ends_with("a.backup.partial: File too large (os error 27)\n"), "{refused}");
    let refused = failed(&limited(3000, &["backup", &endpoint, &to]));
    assert!(refused.contains("a.backup.partial: File too large"), "{refused}");
    assert!(refused.contains("--resume goes on with it"), "{refused}");
    assert!(!file.exists());
    succeeded(&backup(&address, &file, &["--resume"]));
    stop(server);

    let new = temp.path().join("new");
    let (name, dir) = (file.display().to_string(), format!("--data-dir={}", new.display()));
    let refused = failed(&limited(3000, &["restore", &name, &dir]));
    assert!(refused.contains("0000000001.seg failed: File too large"), "{refused}");
    std::fs::remove_dir_all(&new).unwrap();
    succeeded(&restore(&file, &new, &[]));
}

/// How often a process is started that has to be killed before it ends.
const KILLS: usize = 100;

/// Kills a restore as soon as there is a file with records. Whether it was killed, and not faster than that.
fn kill_restore(file: &Path, new: &Path) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_orlop"));
    command.args(["restore", &file.display().to_string(), &format!("--data-dir={}", new.display())]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    while !new.join("0000000001.seg").exists() && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    child.kill().unwrap();
    !child.wait().unwrap().success()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_is_killed_is_no_store_and_nothing_goes_on_with_it() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    drop(channel);
    let file = temp.path().join("a.backup");
    succeeded(&backup(&address, &file, &[]));
    stop(server);
    let new = temp.path().join("new");
    // One that was faster shows nothing: then it is tried again.
    let mut is_killed = false;
    for _ in 0..KILLS {
        let _ = std::fs::remove_dir_all(&new);
        if !kill_restore(&file, &new) {
            continue;
        }
        if !output(&["check", "--data-dir", &new.display().to_string()], &[]).status.success() {
            is_killed = true;
            break;
        }
        // The kill came between its last write and its end.
        let (server, _, channel) = start(&new).await;
        assert_eq!(all(&channel).await.kvs.len(), 99, "what passes for a store is all of it");
        drop(channel);
        stop(server);
    }
    assert!(is_killed, "a restore was faster than the kill {KILLS} times");
    let refused = failed(&restore(&file, &new, &[]));
    assert!(refused.contains("is not empty"), "{refused}");
    std::fs::remove_dir_all(&new).unwrap();
    succeeded(&restore(&file, &new, &[]));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_whole_backup_or_no_empty_place_is_refused_and_nothing_is_written() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    drop(channel);
    // Into a directory it goes under a name of its own.
    let said = succeeded(&backup(&address, temp.path(), &[]));
    let file = Path::new(said.trim_end().rsplit(' ').next().unwrap()).to_owned();
    assert!(file.file_name().unwrap().to_str().unwrap().ends_with("-121.backup"), "{said}");
    let refused = failed(&backup(&address, &file, &[]));
    assert!(refused.contains("exists already, and a backup overwrites nothing"), "{refused}");
    stop(server);

    let refused = failed(&restore(&file, &temp.path().join("old"), &[]));
    assert!(refused.contains("is not empty, and a store is never changed"), "{refused}");
    let whole = std::fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let new = temp.path().join("new");
    for (content, complaint) in [
        (&whole[..whole.len() / 2], "it is cut off at offset "),
        (&flipped, "its checksum does not match"),
        (&[0; 4096], "it is no backup of orlop; a snapshot of etcdctl is restored with `orlop import"),
        (&[], "it is no backup of orlop: it is too short"),
    ] {
        let bad = temp.path().join("bad.backup");
        std::fs::write(&bad, content).unwrap();
        let refused = failed(&restore(&bad, &new, &[]));
        assert!(
            refused.contains(complaint) && refused.contains("bad.backup cannot be restored"),
            "{refused}"
        );
        assert!(!new.exists());
    }
    let refused = failed(&backup(&address, &temp.path().join("none"), &[]));
    assert!(refused.contains("no server answers: http://"), "{refused}");
    for arguments in [&["backup"][..], &["restore"], &["restore", "a", "--bump-revision=0"]] {
        assert_eq!(output(arguments, &[]).status.code(), Some(64), "{arguments:?}");
    }
    for command in ["backup", "restore"] {
        let help = output(&[command, "--help"], &[]);
        assert!(text(&help.stdout).contains("Example"), "{}", text(&help.stdout));
    }
}

/// What a new store holds that is made of these backups.
async fn restored(files: &[&Path], dir: &Path) -> RangeResponse {
    let next: Vec<String> = files[1..].iter().map(|file| file.display().to_string()).collect();
    succeeded(&restore(files[0], dir, &next.iter().map(String::as_str).collect::<Vec<_>>()));
    let (server, _, channel) = start(dir).await;
    let found = all(&channel).await;
    drop(channel);
    stop(server);
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_that_go_on_from_one_another_are_restored_as_the_last_of_them() {
    let temp = tempfile::tempdir().unwrap();
    let [sunday, monday, tuesday] =
        ["sunday", "monday", "tuesday"].map(|day| temp.path().join(format!("{day}.backup")));
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    succeeded(&backup(&address, &sunday, &[]));

    // More than one look for values finds, new keys, some without a value, one that is written again, and deletions; and
    // nobody can ask any more what they were.
    let new = async |number: usize| {
        put(&channel, &format!("/registry/new/{number:03}"), &[b'x'; 9][..number % 10], 7).await;
    };
    together((0..200).map(new)).await;
    put(&channel, "/registry/050", b"monday", 0).await;
    delete_and_compact(&channel, ("/registry/010", "/registry/020")).await;
    let on_monday = all(&channel).await;
    let said = succeeded(&since(&address, &sunday, &monday, &[]));
    let expected =
        "backed up 289 keys, of which 201 changed since revision 121, and 2 leases at revision 323 to ";
    assert!(said.starts_with(expected), "{said}");
    let size = |file: &Path| file.metadata().unwrap().len();
    assert!(size(&monday) * 20 < size(&sunday), "{} of {} bytes", size(&monday), size(&sunday));

    // The next one goes on from that, and breaks off. What it has changed is some blocks.
    let change = async |number: u64| {
        put(&channel, &format!("/registry/{number:03}"), &noise(number + 500, 50_000), 0).await;
    };
    together((30..90).map(change)).await;
    delete_and_compact(&channel, ("/registry/new/1", "/registry/new/2")).await;
    let on_tuesday = all(&channel).await;
    succeeded(&since(&address, &monday, &tuesday, &[]));
    let whole = std::fs::read(&tuesday).unwrap();
    std::fs::remove_file(&tuesday).unwrap();
    put(&channel, "/registry/000", b"later", 0).await;
    std::fs::write(temp.path().join("tuesday.backup.partial"), &whole[..whole.len() * 2 / 3]).unwrap();
    let refused = failed(&backup(&address, &tuesday, &["--resume"]));
    assert!(
        refused.contains("partial was begun with --since monday.backup: go on with it in the same way"),
        "{refused}"
    );
    succeeded(&since(&address, &monday, &tuesday, &["--resume"]));
    assert_eq!(std::fs::read(&tuesday).unwrap(), whole);
    drop(channel);
    stop(server);

    let said =
        succeeded(&restore(&sunday, &temp.path().join("none"), &["--dry-run", monday.to_str().unwrap()]));
    assert!(
        said.contains("monday.backup are whole: 289 keys of ") && said.ends_with("at revision 323\n"),
        "{said}"
    );
    let found = restored(&[&sunday, &monday], &temp.path().join("monday")).await;
    assert_eq!(found.kvs, on_monday.kvs);
    let found = restored(&[&sunday, &monday, &tuesday], &temp.path().join("tuesday")).await;
    assert_eq!(found.kvs, on_tuesday.kvs);
    assert_eq!(found.header.unwrap().revision, BUMP + on_tuesday.header.unwrap().revision);

    let new = temp.path().join("new");
    for (files, expected) in [
        (
            [&sunday, &tuesday].as_slice(),
            "tuesday.backup cannot be restored: it goes on from monday.backup, at revision 323",
        ),
        (&[&sunday, &tuesday, &monday], "tuesday.backup cannot be restored: it goes on from monday.backup"),
        (
            &[&monday],
            "monday.backup cannot be restored: it has only what changed since revision 121: give sunday.backup",
        ),
        (
            &[&sunday, &sunday],
            "sunday.backup cannot be restored: it is a full backup, which needs none before it",
        ),
    ] {
        let next: Vec<&str> = files[1..].iter().map(|file| file.to_str().unwrap()).collect();
        let refused = failed(&restore(files[0], &new, &next));
        assert!(refused.contains(expected), "{refused}");
        assert!(!new.exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incremental_backup_that_is_killed_is_gone_on_with() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    let [full, next] = ["full.backup", "next.backup"].map(|name| temp.path().join(name));
    succeeded(&backup(&address, &full, &[]));
    fill(&channel).await;
    let before = all(&channel).await;
    drop(channel);
    let partial = temp.path().join("next.backup.partial");
    let mut command = Command::new(env!("CARGO_BIN_EXE_orlop"));
    command.args(["backup", &format!("--endpoints=http://{address}"), "--to", next.to_str().unwrap()]);
    command.args(["--since", full.to_str().unwrap()]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // In the midst of it. It may have been faster than that.
    while partial.metadata().map_or(0, |partial| partial.len()) < 1 << 20
        && child.try_wait().unwrap().is_none()
    {
        std::thread::yield_now();
    }
    child.kill().unwrap();
    if !child.wait().unwrap().success() && !next.exists() {
        go_on(&partial, |flags| since(&address, &full, &next, flags));
    }
    stop(server);
    assert_eq!(restored(&[&full, &next], &temp.path().join("new")).await.kvs, before.kvs);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_are_too_many_for_one_list_are_all_backed_up() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    let [full, next] = ["full.backup", "next.backup"].map(|name| temp.path().join(name));
    let long = |number: u32| format!("{number:02}{}", "/long".repeat(28_000));
    // One after the other: such keys take a program that is not optimized a tenth of a second each.
    for number in 0..75 {
        put(&channel, &long(number), b"first", 0).await;
    }
    succeeded(&backup(&address, &full, &[]));
    for number in [73, 74] {
        put(&channel, &long(number), b"second", 0).await;
    }
    let before = all(&channel).await;
    drop(channel);
    let said = succeeded(&since(&address, &full, &next, &[]));
    assert!(said.starts_with("backed up 75 keys, of which 2 changed since revision 76, "), "{said}");
    stop(server);
    assert!(restored(&[&full, &next], &temp.path().join("new")).await.kvs == before.kvs);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_another_store_or_of_another_past_is_not_gone_on_from() {
    let temp = tempfile::tempdir().unwrap();
    let (old, copy) = (temp.path().join("old"), temp.path().join("copy"));
    let [full, next] = ["full.backup", "next.backup"].map(|name| temp.path().join(name));
    let refused = |address: &str, expected: &str| {
        let refused = failed(&since(address, &full, &next, &[]));
        assert!(
            refused.contains(expected) && refused.contains("leave out --since to make a full backup"),
            "{refused}"
        );
        assert!(!next.exists() && !temp.path().join("next.backup.partial").exists());
    };
    let (server, _, channel) = start(&old).await;
    fill(&channel).await;
    drop(channel);
    stop(server);
    let copied = Command::new("cp").arg("-r").args([&old, &copy]).status().unwrap();
    assert!(copied.success());
    let (server, address, channel) = start(&old).await;
    put(&channel, "/registry/000", b"one future", 0).await;
    put(&channel, "/registry/001", b"one future", 0).await;
    drop(channel);
    succeeded(&backup(&address, &full, &[]));
    stop(server);

    // The directory is put back to what it was before the backup: first it is behind, then it has gone on otherwise.
    let (server, address, channel) = start(&copy).await;
    refused(&address, "full.backup cannot be gone on from: it is of revision 123, and the store is at 121");
    for key in ["/registry/002", "/registry/003", "/registry/004"] {
        put(&channel, key, b"another future", 0).await;
    }
    refused(&address, "it does not have the key /registry/000 of revision 102, which the server has");
    drop(channel);
    stop(server);

    // What is restored is another store, whatever its revision.
    let new = temp.path().join("new");
    succeeded(&restore(&full, &new, &[]));
    let (server, address, channel) = start(&new).await;
    refused(&address, "full.backup cannot be gone on from: it is of another store, cluster ");
    drop(channel);
    let damaged = std::fs::read(&full).unwrap();
    std::fs::write(&full, &damaged[..100]).unwrap();
    refused(&address, "full.backup cannot be gone on from: it is ");
    stop(server);
}

#[test]
fn over_tls_both_sides_have_to_be_known() {
    let temp = tempfile::tempdir().unwrap();
    let (ours, theirs) =
        (Authority::new(&temp.path().join("ours")), Authority::new(&temp.path().join("theirs")));
    let as_server = |flags: [String; 3]| flags.map(|flag| flag.replace("--peer-", "--"));
    let data = format!("--data-dir={}", temp.path().join("data").display());
    let [cert, key, ca] = as_server(ours.flags("server", &ours));
    let url = "--listen-client-urls=https://127.0.0.1:0";
    let mut server = Program::start(&[url, &data, &cert, &key, &ca, "--client-cert-auth"]);
    let greeting = server.greeting();
    let url = greeting.lines().find_map(|line| line.trim().strip_prefix("on    ")).unwrap().to_owned();
    let to = |name: &str| format!("--to={}", temp.path().join(name).display());
    let as_client = |flags: [String; 3]| {
        flags.map(|flag| {
            let flag = flag.replace("--peer-trusted-ca-file", "--cacert");
            flag.replace("--peer-cert-file", "--cert").replace("--peer-key-file", "--key")
        })
    };
    let [cert, key, ca] = as_client(ours.flags("client", &ours));
    let endpoint = format!("--endpoints={url}");
    succeeded(&output(&["backup", &endpoint, &to("a"), &ca, &cert, &key], &[]));
    let without_scheme = endpoint.replace("https://", "");
    succeeded(&output(&["backup", &without_scheme, &to("c"), &ca, &cert, &key], &[]));
    let refused = failed(&output(&["backup", &endpoint, &to("b")], &[]));
    assert!(refused.contains("say with --cacert who signs the server's certificate"), "{refused}");
    failed(&output(&["backup", &endpoint, &to("b"), &ca], &[]));
    let [cert, key, ca] = as_client(ours.flags("client", &theirs));
    let refused = failed(&output(&["backup", &endpoint, &to("b"), &ca, &cert, &key], &[]));
    assert!(refused.contains("invalid peer certificate"), "{refused}");
    let [cert, key, ca] = as_client(theirs.flags("client", &ours));
    failed(&output(&["backup", &endpoint, &to("b"), &ca, &cert, &key], &[]));
    assert!(!temp.path().join("b").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_store_comes_back_empty() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    drop(channel);
    let file = temp.path().join("a.backup");
    succeeded(&backup(&address, &file, &[]));
    stop(server);
    // What a new file system has in it is nobody's.
    let new = temp.path().join("new");
    std::fs::create_dir_all(new.join("lost+found")).unwrap();
    let to_the_last = format!("--bump-revision={}", i64::MAX - 1);
    assert!(failed(&restore(&file, &new, &[&to_the_last])).contains("leaves too few revisions"));
    succeeded(&restore(&file, &new, &["--bump-revision=5"]));
    let (server, _, channel) = start(&new).await;
    let found = all(&channel).await;
    assert_eq!((found.kvs, found.header.unwrap().revision), (Vec::<KeyValue>::new(), 6));
    drop(channel);
    stop(server);
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_on_tikv_and_never_over_a_store() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    let before = all(&channel).await;
    drop(channel);
    let file = temp.path().join("a.backup");
    succeeded(&backup(&address, &file, &[]));
    stop(server);
    let cluster = cluster::Cluster::start();
    let (endpoints, prefix) = (cluster.endpoints(), cluster.prefix());
    let name = file.display().to_string();
    let arguments = ["restore", &name, "--engine=tikv", &endpoints, &prefix];
    succeeded(&output(&arguments, &[]));
    let refused = failed(&output(&arguments, &[]));
    assert!(refused.contains("there is a store already"), "{refused}");
    let checked = output(&["check", "--engine=tikv", &endpoints, &prefix], &[]);
    assert!(succeeded(&checked).ends_with(": everything is as it should be\n"));
    let free_peer = "--listen-peer-urls=http://127.0.0.1:0";
    let mut server = Program::start(&[single::FREE_PORT, free_peer, "--engine=tikv", &endpoints, &prefix]);
    let address = server.address();
    while clients::http(&address, "/readyz").0 != 200 {
        clients::pause().await;
    }
    assert_eq!(all(&clients::connect(&address).await).await.kvs, before.kvs);
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_has_not_begun_does_not_say_that_no_server_starts_there() {
    let (cluster, temp) = (cluster::Cluster::with_faults(), tempfile::tempdir().unwrap());
    let (_server, address, _) = start(&temp.path().join("old")).await;
    let file = temp.path().join("a.backup");
    succeeded(&backup(&address, &file, &[]));
    cluster.admin("/inject?method=KvPrewrite&kind=diskfull&count=1000000");
    let name = file.display().to_string();
    let said =
        failed(&output(&["restore", &name, "--engine=tikv", &cluster.endpoints(), &cluster.prefix()], &[]));
    assert!(said.contains("start no server there") && !said.contains("delete"), "{said}");
}

/// At a revision that the index has forgotten, the keys are those that the engine has records of.
#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_fails_that_lacks_a_key_which_the_engine_has_lost() {
    use engine::Engine;

    let (cluster, temp) = (cluster::Cluster::start(), tempfile::tempdir().unwrap());
    let [server] = members::members(&cluster, ["a"]).await;
    let channel = server.connect().await;
    fill(&channel).await;
    let lost = all(&channel).await.kvs.pop().unwrap();
    let (file, partial) = (temp.path().join("a.backup"), temp.path().join("a.backup.partial"));
    succeeded(&backup(&server.address, &file, &[]));
    let whole = std::fs::read(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&partial, &whole[..whole.len() / 2]).unwrap();
    put(&channel, "/later", b"x", 0).await;
    drop((channel, server));

    let (engine, space) = cluster.engine().await;
    let mut batch = engine::Batch::new();
    batch.delete(space.object_key(&lost.key, model::Revision::new(lost.mod_revision)));
    engine.commit(batch).await.unwrap();
    let [server] = members::members(&cluster, ["b"]).await;
    let said = failed(&backup(&server.address, &file, &["--resume"]));
    assert!(said.contains("98 keys of the 99") && said.contains("orlop check"), "{said}");
    assert!(!file.exists() && !partial.exists());
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn several_servers_on_tikv_are_backed_up_through_any_of_them() {
    let temp = tempfile::tempdir().unwrap();
    let [sunday, monday] = ["sunday", "monday"].map(|day| temp.path().join(format!("{day}.backup")));
    let cluster = cluster::Cluster::start();
    let [leader, follower] = members::members_with(&cluster, ["a", "b"], &[members::PATIENT]).await;
    let (to_leader, to_follower) = (leader.connect().await, follower.connect().await);
    fill(&to_leader).await;
    succeeded(&backup(&follower.address, &sunday, &[]));
    let change = async |number| put(&to_follower, &format!("/registry/{number:03}"), b"monday", 0).await;
    together((30..60).map(change)).await;
    delete_and_compact(&to_leader, ("/registry/010", "/registry/020")).await;
    let on_monday = all(&to_follower).await;
    let said = succeeded(&since(&follower.address, &sunday, &monday, &[]));
    assert!(said.starts_with("backed up 89 keys, of which 30 changed since revision 121"), "{said}");
    let found = restored(&[&sunday, &monday], &temp.path().join("new")).await;
    assert_eq!(found.kvs, on_monday.kvs);
}
