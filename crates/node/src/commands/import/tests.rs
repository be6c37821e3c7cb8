use std::path::Path;
use std::process::ExitCode;

use bytes::Bytes;
use clap::Parser;
use model::{Key, KeyMeta, LeaseId, Revision};
use snapshot::{Catalogue, Facts, Member, Writer};

use crate::commands::{CommandLine, operate};

/// An encoded `KeyValue`: the key a, which revision 2 has put on the lease 7.
const KEY_VALUE: &[u8] = b"\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x01x\x30\x07";

fn run(line: &[&str]) -> ExitCode {
    operate(&CommandLine::try_parse_from(line).unwrap().command)
}

/// Writes a snapshot with that key and these leases. Returns the flags that import it to the directory `a` beside it.
fn snapshot_in(dir: &Path, leases: Vec<(LeaseId, i64)>) -> (String, String) {
    let file = dir.join("etcd.db");
    let two = Revision::new(2);
    let meta =
        KeyMeta { create_revision: two, mod_revision: two, version: 1, lease: LeaseId(7), value_len: 1 };
    let mut catalogue = Catalogue::default();
    catalogue.add(&Key::new("a").unwrap(), &meta);
    let member = Member { id: 1, name: "a".to_owned(), client_urls: Vec::new() };
    let facts = Facts { revision: two, leases, member, term: 1 };
    let mut writer = Writer::new(&facts, catalogue).unwrap();
    writer.give([Bytes::from_static(KEY_VALUE)]).unwrap();
    writer.finish().unwrap();
    let whole = [writer.take(usize::MAX).unwrap(), writer.checksum()].concat();
    std::fs::write(&file, whole).unwrap();
    (format!("--from-snapshot={}", file.display()), format!("--data-dir={}", dir.join("a").display()))
}

#[test]
fn a_lease_that_cannot_be_is_found_before_anything_is_made() {
    let temp = tempfile::tempdir().unwrap();
    let (from, dir) = snapshot_in(temp.path(), vec![(LeaseId(7), 0)]);
    assert_eq!(run(&["orlop", "import", &from, &dir]), ExitCode::FAILURE);
    assert!(!temp.path().join("a").exists());
}

#[test]
fn a_key_that_has_outlived_its_lease_is_taken_without_it() {
    let temp = tempfile::tempdir().unwrap();
    let (from, dir) = snapshot_in(temp.path(), Vec::new());
    assert_eq!(run(&["orlop", "import", &from, &dir]), ExitCode::SUCCESS);
    assert_eq!(run(&["orlop", "check", &dir]), ExitCode::SUCCESS);
    let to = format!("--to-snapshot={}", temp.path().join("again.db").display());
    assert_eq!(run(&["orlop", "export", &dir, &to]), ExitCode::SUCCESS);
}
