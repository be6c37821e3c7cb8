//! Damage is found while the engine works, before a read or a start meets it; and none where there is none.

use engine::{Engine, FilePlace, ReadError, Verified};

use super::{delete, open, put};
use crate::EmbeddedEngine;
use crate::format::{FRAME_HEADER_LEN, SEGMENT_HEADER_LEN};
use crate::fs::sim::SimFs;

/// Less than a frame of some of the values below, and more than others.
const STEP_BYTES: usize = 900;

/// Reads all files in steps; what was found, and how many bytes were read.
async fn verify_all(engine: &EmbeddedEngine) -> (Vec<String>, u64) {
    let (mut found, mut bytes) = (Vec::new(), 0);
    let mut at = Some(FilePlace::default());
    while let Some(place) = at {
        let Verified { bytes: read, damage, next } = engine.verify(place, STEP_BYTES).await.unwrap();
        found.extend(damage);
        bytes += read;
        at = next;
    }
    (found, bytes)
}

async fn fill(engine: &EmbeddedEngine) {
    for number in 0..60u8 {
        // Short values are in the index: no read comes by their place in the file.
        let len = if number.is_multiple_of(3) { 1500 } else { 20 };
        engine.commit(put(&format!("key {number:03}"), vec![number; len])).await.unwrap();
    }
}

#[tokio::test]
async fn a_flipped_byte_in_a_file_that_is_in_use_is_named_and_no_other_file() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    fill(&engine).await;
    let (found, read) = verify_all(&engine).await;
    assert_eq!((found, read), (Vec::new(), engine.usage().total_bytes), "all that was written is read once");
    let segments: Vec<_> = fs.names().into_iter().filter(|name| name.ends_with(".seg")).collect();
    assert!(segments.len() >= 2, "{segments:?}");
    for name in &segments {
        let sound = fs.content(name);
        // Behind the last batch there may be a mark, which is read with what follows it.
        let end = sound.iter().rposition(|&byte| byte != 0).unwrap() - FRAME_HEADER_LEN;
        for at in (0..end).step_by(211).chain([SEGMENT_HEADER_LEN, end]) {
            let mut content = sound.clone();
            content[at] ^= 0x10;
            fs.set_content(name, content);
            let (found, _) = verify_all(&engine).await;
            let [damage] = found.as_slice() else { panic!("{name} at {at}: {found:?}") };
            assert!(damage.contains(name.as_str()) && damage.contains("at offset"), "{damage}");
        }
        fs.set_content(name, sound);
    }
    assert_eq!(verify_all(&engine).await.0, Vec::<String>::new());
}

#[tokio::test]
async fn a_file_that_was_cut_while_it_is_in_use_is_named() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    fill(&engine).await;
    let mut content = fs.content("0000000001.seg");
    content.truncate(5000);
    fs.set_content("0000000001.seg", content);
    let (found, _) = verify_all(&engine).await;
    assert!(matches!(found.as_slice(), [damage] if damage.contains("0000000001.seg")), "{found:?}");
}

#[tokio::test]
async fn files_that_are_written_rewritten_and_removed_meanwhile_are_no_damage() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    let mut at = FilePlace::default();
    let mut passes = 0;
    for round in 0..400u32 {
        let key = format!("key {}", round % 17);
        match round % 5 {
            4 => engine.commit(delete(&key)).await.unwrap(),
            _ => engine.commit(put(&key, vec![7; 30 * (round as usize % 40)])).await.unwrap(),
        }
        if round % 50 == 0 {
            engine.reclaim().await.unwrap();
        }
        let Verified { damage, next, .. } = engine.verify(at, STEP_BYTES).await.unwrap();
        assert_eq!(damage, None, "round {round}");
        passes += u32::from(next.is_none());
        at = next.unwrap_or_default();
    }
    assert!(passes > 0 && engine.stats().segments_retired > 0, "{passes} passes, {:?}", engine.stats());
}

#[tokio::test]
async fn a_pass_ends_though_more_is_written_than_read() {
    let engine = open(&SimFs::default()).unwrap();
    let mut next = Some(FilePlace::default());
    for step in 0.. {
        let Some(at) = next else { break };
        assert!(step < 100, "it is at {at:?}");
        for part in 0..3 {
            engine.commit(put(&format!("key {step} {part}"), vec![7; STEP_BYTES])).await.unwrap();
        }
        next = engine.verify(at, STEP_BYTES).await.unwrap().next;
    }
}

#[tokio::test]
async fn what_the_disk_cannot_read_is_named_and_does_not_hold_up_the_search() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    fill(&engine).await;
    // In the middle of a large value.
    fs.set_unreadable("0000000001.seg", 4400);
    let (found, read) = verify_all(&engine).await;
    assert!(matches!(found.as_slice(), [damage] if damage.contains("0000000001.seg")), "{found:?}");
    assert!(read > 0, "the other files are read");
    let snapshot = engine.snapshot().await.unwrap();
    let mut refused = Vec::new();
    for number in 0..60 {
        let key = format!("key {number:03}");
        if let Err(error) = snapshot.get(key.as_bytes()).await {
            refused.push(error);
        }
    }
    let [ReadError::Corrupt(text)] = refused.as_slice() else { panic!("{refused:?}") };
    assert!(text.contains("0000000001.seg cannot be read at offset"), "{text}");
}
