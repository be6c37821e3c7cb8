//! Damage to files: found and named, never skipped.

use std::assert_matches;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Batch, Engine, ReadError};

use super::{dump, open, put, small};
use crate::format::{
    FRAME_HEADER_LEN, FRAME_MAGIC, FrameKind, FramePlace, FrameWriter, SEGMENT_HEADER_LEN, SegmentHeader,
    u32_at,
};
use crate::fs::sim::SimFs;
use crate::{Config, EmbeddedEngine, OpenError};

/// A directory with several complete segments and a last one, cleanly closed; and what it holds.
async fn filled() -> (SimFs, Vec<(Bytes, Bytes)>) {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    // Six in a frame: with more frames than that a reclaim would rewrite the segments.
    for first in (0..72u8).step_by(6) {
        let mut batch = Batch::new();
        for number in first..first + 6 {
            let len = if number.is_multiple_of(3) { 20 } else { 700 };
            batch.put(format!("key {number:03}"), vec![number; len]);
        }
        engine.commit(batch).await.unwrap();
    }
    let records = dump(&engine).await;
    // A reclaim writes the hints that wait.
    engine.reclaim().await.unwrap();
    engine.close().await;
    (fs, records)
}

/// The names of a kind of file, in order.
fn named(fs: &SimFs, end: &str) -> Vec<String> {
    fs.names().into_iter().filter(|name| name.ends_with(end)).collect()
}

/// Reads everything; `Err` names the damage that was found.
async fn read_all(engine: &EmbeddedEngine, records: &[(Bytes, Bytes)]) -> Result<(), ReadError> {
    let snapshot = engine.snapshot().await?;
    for (key, value) in records {
        assert_eq!(snapshot.get(key).await?.as_ref(), Some(value), "a record is lost or changed silently");
    }
    Ok(())
}

#[tokio::test]
async fn a_flipped_byte_anywhere_in_a_segment_is_found_and_named() {
    let (original, records) = filled().await;
    let segments = named(&original, ".seg");
    assert!(segments.len() >= 3, "{segments:?}");
    for (number, name) in segments.iter().enumerate() {
        let content = original.content(name);
        let end = content.iter().rposition(|&byte| byte != 0).unwrap() + 1;
        let is_last = number == segments.len() - 1;
        // Each byte would take minutes; the step is prime, so that all parts of frames and records are hit.
        for at in (0..end).step_by(if is_last { 23 } else { 113 }) {
            let fs = original.after_kill();
            let mut content = content.clone();
            content[at] ^= 0x10;
            fs.set_content(name, content);
            let found = match open(&fs) {
                Err(error @ OpenError::Corrupt { .. }) => error.to_string(),
                Err(other) => panic!("{other}"),
                Ok(engine) => match read_all(&engine, &records).await {
                    Err(ReadError::Corrupt(text)) => text,
                    Err(other) => panic!("{other}"),
                    // Not a record: a manifest, a footer or a hint said the same. The mark that a clean stop
                    // leaves behind the last batch says nothing more itself.
                    Ok(()) => continue,
                },
            };
            assert!(found.contains(name.as_str()) && found.contains("offset"), "{found}");
        }
    }
}

#[tokio::test]
async fn without_hints_a_flipped_byte_in_a_complete_segment_is_found_at_once() {
    let (original, _) = filled().await;
    for name in named(&original, ".hint") {
        crate::fs::Fs::remove(&original, &name).unwrap();
    }
    let name = &named(&original, ".seg")[0];
    let content = original.content(name);
    for at in (0..content.len()).step_by(61) {
        let fs = original.after_kill();
        let mut content = content.clone();
        content[at] ^= 1;
        fs.set_content(name, content);
        let error = open(&fs).err().expect("the damage is found");
        assert!(
            error.to_string().starts_with(&format!("the data file data/{name} is damaged at offset ")),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_damaged_hint_is_made_again() {
    let (original, records) = filled().await;
    let hints = named(&original, ".hint");
    assert!(hints.len() >= 2, "{hints:?}");
    let name = &hints[1];
    let content = original.content(name);
    for at in (0..content.len()).step_by(5) {
        let fs = original.after_kill();
        let mut damaged = content.clone();
        damaged[at] ^= 0x04;
        fs.set_content(name, damaged);
        let engine = open(&fs).unwrap();
        read_all(&engine, &records).await.unwrap();
        assert_eq!(fs.content(name), content, "{at}");
    }
    for len in (0..content.len()).step_by(11) {
        let fs = original.after_kill();
        fs.set_content(name, content[..len].to_vec());
        let engine = open(&fs).unwrap();
        read_all(&engine, &records).await.unwrap();
    }
}

#[tokio::test]
async fn a_missing_segment_is_found_and_named() {
    let (original, _) = filled().await;
    let segments = named(&original, ".seg");
    for name in &segments[..segments.len() - 1] {
        let fs = original.after_kill();
        crate::fs::Fs::remove(&fs, name).unwrap();
        let error = open(&fs).err().unwrap();
        assert!(error.to_string().contains(&format!("data/{name}")), "{error}");
        assert!(error.to_string().contains("missing"), "{error}");
    }
    let fs = original.after_kill();
    segments.iter().for_each(|name| crate::fs::Fs::remove(&fs, name).unwrap());
    assert!(open(&fs).err().unwrap().to_string().contains("all segment files are missing"));
    let fs = original.after_kill();
    crate::fs::Fs::remove(&fs, "FORMAT").unwrap();
    assert!(open(&fs).err().unwrap().to_string().contains("FORMAT"));
}

#[tokio::test]
async fn a_segment_of_another_life_is_found_and_named() {
    let (fs, _) = filled().await;
    let name = &named(&fs, ".seg")[1];
    // Whole in itself, its name and its checksums right; but it begins with a number that the one before has given.
    let mut segment = fs.content(name);
    let header: &[u8; SEGMENT_HEADER_LEN] = segment[..SEGMENT_HEADER_LEN].try_into().unwrap();
    let header = SegmentHeader { first_seq: 1, ..SegmentHeader::decode(header).unwrap() };
    segment.truncate(SEGMENT_HEADER_LEN);
    segment.copy_from_slice(&header.encode());
    for (seq, kind) in [(1, FrameKind::Manifest), (2, FrameKind::Footer)] {
        let place = FramePlace { segment: header.segment, salt: header.salt, seq, durable_end: 0 };
        FrameWriter::begin(&mut segment).end(kind, place);
    }
    fs.set_content(name, segment);
    crate::fs::Fs::remove(&fs, &name.replace(".seg", ".hint")).unwrap();
    let error = open(&fs).err().unwrap().to_string();
    assert!(error.contains(name.as_str()) && error.contains("does not follow"), "{error}");
}

/// As when a copy of the directory was put back, and one newer file was left.
#[tokio::test]
async fn a_stray_segment_of_a_later_time_has_no_other_one_removed() {
    let (fs, records) = filled().await;
    let later = fs.after_kill();
    let engine = open(&later).unwrap();
    for _ in 0..2 {
        engine.reclaim().await.unwrap();
        for (key, _) in &records {
            engine.commit(put(str::from_utf8(key).unwrap(), vec![0; 700])).await.unwrap();
        }
    }
    engine.close().await;
    let stray = named(&later, ".seg").pop().unwrap();
    crate::fs::Fs::create(&fs, &stray).unwrap();
    fs.set_content(&stray, later.content(&stray));
    let error = open(&fs).err().unwrap().to_string();
    crate::fs::Fs::remove(&fs, &stray).unwrap();
    assert_eq!(dump(&open(&fs).unwrap()).await, records);
    assert!(error.contains(&stray), "{error}");
}

#[tokio::test]
async fn a_segment_that_was_cut_is_found_and_named() {
    let (original, _) = filled().await;
    let name = &named(&original, ".seg")[0];
    let content = original.content(name);
    for len in (0..content.len()).step_by(97) {
        for hints in [true, false] {
            let fs = original.after_kill();
            if !hints {
                named(&fs, ".hint").iter().for_each(|name| crate::fs::Fs::remove(&fs, name).unwrap());
            }
            fs.set_content(name, content[..len].to_vec());
            let error = open(&fs).err().unwrap();
            assert!(error.to_string().contains(&format!("data/{name}")), "{error}");
        }
    }
}

#[tokio::test]
async fn a_segment_with_damage_is_not_rewritten_and_says_so() {
    for is_readable in [true, false] {
        let fs = SimFs::default();
        let engine = open(&fs).unwrap();
        for round in 0..2 {
            for number in 0..20 {
                let key = format!("key {number} {}", number * round % 5);
                engine.commit(put(&key, vec![7; 900])).await.unwrap();
            }
        }
        // More of it is dead than of the first.
        let name = "0000000002.seg";
        if is_readable {
            let mut content = fs.content(name);
            content[9000] ^= 1;
            fs.set_content(name, content);
        } else {
            fs.set_unreadable(name, 9000);
        }
        let mut batch = Batch::new();
        (0..20).for_each(|number| batch.delete(format!("key {number} {}", number % 5)));
        engine.commit(batch).await.unwrap();
        let error = engine.reclaim().await.unwrap_err();
        assert!(matches!(&error, ReadError::Corrupt(text) if text.contains(name)), "{error}");
        // The others are rewritten all the same.
        let left = named(&fs, ".seg");
        assert!(left[0] == name, "{left:?}");
        // A path to the disk that was away may be back. What is damaged stays so, and was told.
        fs.set_readable(name);
        engine.reclaim().await.unwrap();
        assert_eq!(named(&fs, ".seg")[0] == name, is_readable);
    }
}

/// A copy gets a checksum of its own.
#[tokio::test]
async fn a_record_that_was_damaged_before_its_frame_got_a_checksum_is_not_copied() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    for number in 10..40 {
        engine.commit(put(&format!("key {number}"), vec![7; 900])).await.unwrap();
    }
    let name = "0000000001.seg";
    damage_value(&fs, name, "key 13");
    let mut batch = Batch::new();
    (10..40).filter(|&number| number != 13).for_each(|number| batch.delete(format!("key {number}")));
    engine.commit(batch).await.unwrap();
    let error = engine.reclaim().await.unwrap_err();
    assert!(matches!(&error, ReadError::Corrupt(text) if text.contains(name)), "{error}");
    let read = engine.snapshot().await.unwrap().get(b"key 13").await;
    assert_matches!(&read, Err(ReadError::Corrupt(_)));
}

/// Damages the value of a key, and makes the checksums of its frame right.
fn damage_value(fs: &SimFs, name: &str, key: &str) {
    let mut segment = fs.content(name);
    let at = segment.windows(key.len()).position(|bytes| bytes == key.as_bytes()).unwrap();
    segment[at + 100] ^= 1;
    let start = segment[..at].windows(4).rposition(|bytes| bytes == FRAME_MAGIC).unwrap();
    let salt = u32_at(&segment, 16);
    let (header, rest) = segment[start..].split_at_mut(FRAME_HEADER_LEN);
    let body = &rest[..u32_at(header, 32) as usize];
    header[36..40].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    let mut hasher = crc32fast::Hasher::new_with_initial(salt);
    hasher.update(&header[..40]);
    header[40..].copy_from_slice(&hasher.finalize().to_le_bytes());
    fs.set_content(name, segment);
}

/// A deletion is kept for as long as a segment that it covers.
#[tokio::test]
async fn a_segment_that_cannot_be_read_to_its_end_keeps_no_deletions_of_what_it_never_held() {
    for is_readable in [true, false] {
        let fs = SimFs::default();
        let config = Config { segment_bytes: 3 << 20, ..small() };
        let engine = EmbeddedEngine::open_on(config, Arc::new(fs.clone())).unwrap();
        for number in 0..40 {
            engine.commit(put(&format!("large {number}"), vec![number; 100_000])).await.unwrap();
        }
        // Far behind what is read at once, and so behind much that could be copied.
        let name = "0000000001.seg";
        match is_readable {
            true => damage_value(&fs, name, "large 25"),
            false => fs.set_unreadable(name, 2_500_000),
        }
        let mut batch = Batch::new();
        (10..20).for_each(|number| batch.delete(format!("large {number}")));
        engine.commit(batch).await.unwrap();
        engine.reclaim().await.unwrap_err();
        let before = engine.usage().total_bytes;
        let (mut puts, mut deletions) = (Batch::new(), Batch::new());
        for number in 0..400 {
            let key = format!("{number:01000}");
            puts.put(key.clone(), "");
            deletions.delete(key);
        }
        engine.commit(puts).await.unwrap();
        engine.commit(deletions).await.unwrap();
        // What is damaged stays so, and was told.
        assert_eq!(engine.reclaim().await.is_ok(), is_readable);
        let after = engine.usage().total_bytes;
        assert!(after < before + 100_000, "{before} and then {after}");
    }
}
