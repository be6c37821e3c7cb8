//! How readers share the disk, with each other and with commits (`docs/adr/0045-reading-from-a-slow-disk.md`).

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use foldhash::HashMap;
use parking_lot::Mutex;

use super::turns::Turns;
use crate::fs::File;

/// Places that all readers together have asked the disk for, but one each at least. Each write of a commit waits behind them.
pub(super) const ASKED_MAX: usize = 8;
/// What is read around a record. A volume in a cloud counts operations: AWS's gp3 allows 3,000 and 125 MiB a second, so 43 KiB cost
/// no more than one page.
pub(super) const STRETCH_BYTES: u64 = 64 << 10;
/// A stretch is read once in this time. What is missing again so soon the system has no memory for.
pub(super) const STRETCHES_PERIOD: Duration = Duration::from_secs(60);
/// Stretches that are read behind a missing record without a look whether theirs are missing too. A look has the system read what it
/// misses, which cuts the read around it into three.
pub(super) const UNSEEN_MAX: u64 = 7;

/// What all readers of an engine have in common.
pub(crate) struct Disk {
    pub(crate) turns: Turns,
    clock: Arc<dyn Clock>,
    stretches: Mutex<Stretches>,
}

/// Those that were read in a period: a bit each, some 8 KiB for a GiB of files.
#[derive(Default)]
struct Stretches {
    until: Duration,
    /// By segment, and number of the word in it.
    words: HashMap<(u32, u64), u64>,
}

impl Stretches {
    /// Notes one. Whether it is new.
    fn insert(&mut self, segment: u32, stretch: u64) -> bool {
        let bits = u64::from(u64::BITS);
        let (word, bit) = (self.words.entry((segment, stretch / bits)).or_default(), 1 << (stretch % bits));
        std::mem::replace(word, *word | bit) & bit == 0
    }
}

impl Disk {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Disk {
        Disk { turns: Turns::new(), clock, stretches: Mutex::default() }
    }

    /// For how many places a reader may have asked now.
    pub(super) fn share(&self) -> usize {
        (ASKED_MAX / self.turns.readers().max(1)).max(1)
    }

    /// The stretches that these bytes of a segment lie in, for the caller to read; nothing if all were read lately.
    fn claim_around(&self, segment: u32, bytes: &Range<u64>) -> Option<Range<u64>> {
        let (now, mut stretches) = (self.clock.now(), self.stretches.lock());
        if now >= stretches.until {
            *stretches = Stretches { until: now + STRETCHES_PERIOD, words: HashMap::default() };
        }
        let mut around = None;
        for stretch in bytes.start / STRETCH_BYTES..bytes.end.div_ceil(STRETCH_BYTES) {
            if stretches.insert(segment, stretch) {
                let Range { start, end } = around.unwrap_or_else(|| bytes.clone());
                around = Some(start.min(stretch * STRETCH_BYTES)..end.max((stretch + 1) * STRETCH_BYTES));
            }
        }
        around
    }
}

/// How one reader asks the disk.
pub(super) struct Asking<'a> {
    disk: &'a Disk,
    reads_around: bool,
    /// What is left of [`UNSEEN_MAX`].
    unseen: u64,
}

/// Where bytes are that were asked for.
pub(super) enum Asked<'f> {
    InMemory(Vec<u8>),
    UnderWay(Reading<'f>),
}

/// What the disk has begun to read.
pub(super) struct Reading<'f> {
    file: &'f dyn File,
    bytes: Range<u64>,
    around: Option<Range<u64>>,
}

impl Asking<'_> {
    pub(super) fn new(disk: &Disk, reads_around: bool) -> Asking<'_> {
        Asking { disk, reads_around, unseen: 0 }
    }

    /// Asks for bytes of a segment, without waiting for them.
    pub(super) fn ask<'f>(&mut self, file: &'f dyn File, segment: u32, bytes: Range<u64>) -> Asked<'f> {
        let claim_if = |may: bool| may.then(|| self.disk.claim_around(segment, &bytes)).flatten();
        let mut around = claim_if(self.unseen > 0);
        if around.is_some() {
            self.unseen -= 1;
        } else {
            let mut read = vec![0; (bytes.end - bytes.start) as usize];
            if file.tells_of_waiting() && file.read_cached_at(&mut read, bytes.start) {
                return Asked::InMemory(read);
            }
            around = claim_if(self.reads_around);
            if around.is_some() {
                self.unseen = UNSEEN_MAX;
            }
        }
        file.will_read(around.as_ref().unwrap_or(&bytes).clone());
        Asked::UnderWay(Reading { file, bytes, around })
    }
}

impl Reading<'_> {
    /// The bytes, when what is around them has left the disk's queue too.
    pub(super) fn wait(self) -> io::Result<Vec<u8>> {
        for edge in self.around.iter().flat_map(|around| [around.start, around.end - 1]) {
            // Nobody has asked for what is there, and the file may end before.
            let _ = self.file.read_exact_at(&mut [0], edge);
        }
        self.file.read_at((self.bytes.end - self.bytes.start) as usize, self.bytes.start)
    }
}
