//! A hint is drafted while its segment is written, so that nobody has to read that again.

use super::{Gather, Summary};
use crate::format::{FRAME_HEADER_LEN, FrameHeader, SegmentHeader};
use crate::walk::Frame;

/// A draft of more is given up. A segment of 32 MiB needs 9 MiB for objects of 512 B, and less than one for those of 10 KiB.
const DRAFT_BYTES_MAX: usize = 12 << 20;

/// Room for the records of a segment. To grow would copy megabytes to fresh pages, for some 20 ms, while all writes wait.
pub(super) fn room_for(segment_bytes: u64) -> Gather {
    Gather::with_room(segment_bytes.min(DRAFT_BYTES_MAX as u64) as usize)
}

/// The records of the active segment, while all of them are known.
pub(crate) struct Draft(Option<Gather>);

/// All that a hint says, not sorted yet.
pub(crate) struct Drafted {
    pub(crate) summary: Summary,
    pub(crate) records: Gather,
}

/// What the hint of a complete segment is to be made of.
pub(crate) enum Source {
    Draft(Drafted),
    /// The file of the segment with this number.
    File(u32),
}

impl Source {
    pub(crate) fn segment(&self) -> u32 {
        match self {
            Source::Draft(drafted) => drafted.summary.header.segment,
            Source::File(segment) => *segment,
        }
    }
}

impl Draft {
    /// Of a segment whose hint has to be made from its file.
    pub(crate) const NONE: Draft = Draft(None);

    /// Adds the records of a whole `frame`, which goes to `offset` of the segment.
    pub(crate) fn add(&mut self, segment: &SegmentHeader, offset: u64, frame: &[u8]) {
        self.0 = self.0.take().and_then(|mut records| {
            let (header, body) = frame.split_first_chunk()?;
            let header = FrameHeader::decode(header, segment).ok()?;
            records.add(&Frame { header, body_start: offset + FRAME_HEADER_LEN as u64, body }).ok()?;
            (records.bytes() <= DRAFT_BYTES_MAX).then_some(records)
        });
    }

    /// The segment is complete and durable. From now on this is the draft of the next one.
    pub(crate) fn roll(&mut self, summary: Summary, segment_bytes: u64) -> Source {
        match self.0.replace(room_for(segment_bytes)) {
            Some(records) => Source::Draft(Drafted { summary, records }),
            None => Source::File(summary.header.segment),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{FrameKind, FramePlace, FrameWriter, Record, RecordKind};

    #[test]
    fn a_draft_that_has_grown_too_large_is_given_up_for_good() {
        let (mut frame, key) = (Vec::new(), vec![0; DRAFT_BYTES_MAX * 2 / 5]);
        let mut writer = FrameWriter::begin(&mut frame);
        writer.record(Record { kind: RecordKind::Put, seq: 1, key: &key, value: b"" });
        writer.end(FrameKind::Batch, FramePlace { segment: 1, salt: 7, seq: 1, durable_end: 0 });
        let mut draft = Draft(Some(Gather::default()));
        let is_kept = [(); 4].map(|()| {
            draft.add(&SegmentHeader { segment: 1, salt: 7, first_seq: 1 }, 0, &frame);
            draft.0.is_some()
        });
        assert_eq!(is_kept, [true, true, false, false]);
    }
}
