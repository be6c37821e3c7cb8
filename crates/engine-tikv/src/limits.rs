use std::time::Duration;

/// How long one request to TiKV or PD may take. It is sent again after that.
pub(crate) const REQUEST_TIME_MAX: Duration = Duration::from_secs(2);
/// How long one try of a read or a commit may take. Connecting with a store that swallows what it is sent takes `tikv-client` two
/// minutes.
pub(crate) const TRY_TIME_MAX: Duration = Duration::from_secs(5);
/// Connections are not made anew more often than this because a store takes none, or has been too busy for as long.
pub(crate) const RENEW_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// How long a commit tries. Afterwards its outcome is found out; what remains unclear is reported as that.
pub(crate) const COMMIT_TIME_MAX: Duration = Duration::from_secs(10);
/// How long finding out what became of a commit may take.
pub(crate) const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long making a client may take, after PD's leader has just answered.
pub(crate) const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a read tries.
pub(crate) const READ_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a scan may take once more, when that was not enough although its store answers. TiKV passes over deleted records one by
/// one until it has compacted them away, and a region has up to 2,560,000 (coprocessor.region-split-keys).
pub(crate) const SLOW_SCAN_TIME_MAX: Duration = Duration::from_secs(60);
/// So many of these are under way, each over connections of its own.
pub(crate) const SLOW_SCANS_MAX: usize = 4;
/// How many regions are cleared of locks at the same time.
pub(crate) const CLEAR_WIDTH_MAX: usize = 8;
/// How long clearing the locks of a region tries: there may be many, of many transactions.
pub(crate) const CLEAR_TIME_MAX: Duration = Duration::from_secs(60);
/// The first pause between two tries. It doubles.
pub(crate) const PAUSE_FIRST: Duration = Duration::from_millis(5);
/// The first pause after TiKV has said that it is busy, and not for how long: a new try at once is one more of what it has too
/// much of.
pub(crate) const PAUSE_WHEN_BUSY: Duration = Duration::from_millis(100);
/// How long a step of a transaction waits for stores that are busy: after that its locks may be taken for those of a dead server.
pub(crate) const BUSY_TIME_MAX: Duration = LOCK_TIME_MIN;
/// And for a store that is full, which hands the region to one that is not. A batch tries twice, and after a second its owner
/// would count as slow.
pub(crate) const FULL_TIME_MAX: Duration = Duration::from_millis(300);
/// The longest pause between two tries, unless TiKV asks for a longer one.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// TiKV takes keys of 4 KiB (storage.max-key-size; 8 KiB in newer versions) in an encoding of its own, which adds an eighth.
pub(crate) const TIKV_RECORD_KEY_BYTES_MAX: usize = 3600;
/// All writes of a batch wait for the slowest of its parts.
pub(crate) const TIKV_BATCH_BYTES_MAX: usize = 512 << 10;
/// TiKV reads for each key that it locks or commits, and a region applies one request after the other: others wait for all keys of one.
pub(crate) const BACKGROUND_RECORDS: usize = 128;
/// Keys and values in one request of a transaction, beyond the first. Each becomes one entry of its region's Raft log.
pub(crate) const PART_BYTES_MAX: usize = 64 << 10;
/// Requests in one message to a store: `max-batch-size` of client-go.
pub(crate) const BUNDLE_PARTS_MAX: usize = 128;
/// Keys of the reads that share a message.
pub(crate) const GATHERED_KEYS_MAX: usize = 128;
/// A read of more keys in one region is worth a call of its own.
pub(crate) const SMALL_READ_KEYS_MAX: usize = 16;
/// What reads that share a request may be expected to bring.
pub(crate) const MERGED_BYTES_MAX: usize = 256 << 10;
/// A stream that has brought a larger answer is closed.
pub(crate) const KEPT_ANSWER_BYTES_MAX: usize = 1 << 20;
/// Messages of one transaction that are under way.
pub(crate) const MESSAGES_AT_ONCE_MAX: usize = 16;
/// Streams of commands on a connection with a store, idle ones too. It takes 1,024 on a connection (server.grpc-concurrent-stream).
pub(crate) const STORE_STREAMS_MAX: usize = 512;
/// Those for reads that stay open when they are idle.
pub(crate) const IDLE_READ_STREAMS_MAX: usize = 16;
/// Transactions whose secondary keys are being committed behind their answers. Of more, the locks stay until somebody meets them.
pub(crate) const COMMITS_BEHIND_MAX: usize = 4096;
/// For how long the answer to a takeover of several logs waits for its secondary keys, and closing the engine for all.
pub(crate) const SECONDARIES_TIME_MAX: Duration = Duration::from_millis(250);
/// Tasks that wake the followers of regions, each with [`MESSAGES_AT_ONCE_MAX`] requests to a store at a time.
pub(crate) const WAKINGS_MAX: usize = 16;
/// How long one of them goes on.
pub(crate) const WAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// Until then a lock is left to its owner: far longer than a commit takes, and shorter than a dead owner's lease.
pub(crate) const YOUNG_LOCK_AGE_MAX: Duration = Duration::from_millis(500);
/// Records that never change are looked for at a timestamp of this age at most. A server asks for one twice a second anyway.
pub(crate) const RECENT_AGE_MAX: Duration = Duration::from_secs(1);
/// A timestamp that was asked for ahead of its batch is used for so long: locks age from it.
pub(crate) const PREPARED_AGE_MAX: Duration = Duration::from_millis(100);
/// So many of these are kept. Those whose batches never come stay until then.
pub(crate) const PREPARED_MAX: usize = 4096;
/// For how long the locks of a small transaction live: `defaultLockTTL` of client-go.
pub(crate) const LOCK_TIME_MIN: Duration = Duration::from_secs(3);
/// And those of the largest: its `ManagedLockTTL`.
pub(crate) const LOCK_TIME_MAX: Duration = Duration::from_secs(20);

/// The largest message that is taken from TiKV: above the largest record that a batch can hold.
pub(crate) const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// What one request should bring back. TiKV is asked for a number of records, and sends them however large they are: what does
/// not fit into [`MESSAGE_BYTES_MAX`] is refused here, and asked for anew in parts.
pub(crate) const PORTION_BYTES: usize = 2 << 20;
/// The most records that one request asks for, unless a scan has just seen that they are small.
pub(crate) const PORTION_RECORDS_MAX: usize = 1024;
/// And the most then.
pub(crate) const SMALL_RECORDS_MAX: usize = 8192;
/// The fewest, unless a portion was too large.
pub(crate) const PORTION_RECORDS_MIN: usize = 4;
/// How many regions, or portions of keys, one read asks at the same time. What it holds beside its answer is about so many
/// times [`PORTION_BYTES`], unless records are far larger than those before.
pub(crate) const READ_WIDTH_MAX: usize = 4;
/// The records of a batch with so many bytes go over other connections than heartbeats and small batches.
pub(crate) const BULK_BATCH_BYTES_MIN: usize = 64 << 10;
/// And so do the reads of clients that ask for so many.
pub(crate) const BULK_READ_BYTES_MIN: usize = 64 << 10;
/// A read of less, and of [`SMALL_READ_KEYS_MAX`] at most, is small: a get, as a rule. Those that are under way have so many keys together.
pub(crate) const KEYS_UNDER_WAY_MAX: usize = 512;
/// Another one of up to so much is short, as that of one key is: less than a piece of a stream.
pub(crate) const SHORT_READ_BYTES_MAX: usize = 256 << 10;
/// What the short ones that are under way ask for together.
pub(crate) const SHORT_READS_BYTES_MAX: usize = 4 << 20;
/// A record counts there for so many at least: TiKV has to look for it, however small it is.
pub(crate) const SHORT_RECORD_BYTES_MIN: usize = 1 << 10;
/// What the others ask for: the 8 MiB that one watch asks for at a time, with their keys. That is 75 ms of a network of 1 Gbit/s.
pub(crate) const LONG_READS_BYTES_MAX: usize = 9 << 20;
/// For how long a read of a client counts as under way.
pub(crate) const READ_TURN_TIME_MAX: Duration = Duration::from_secs(1);

/// An impatient commit or read that has taken so long asks whether its regions answer: a hundred times what one takes as a rule.
pub(crate) const LOOK_AFTER: Duration = Duration::from_secs(1);
/// So many of them do that at a time: where TiKV is only slow, all take long.
pub(crate) const LOOKING_COMMITS_MAX: usize = 16;
/// Regions that each of them asks at a time, and of those that are unavailable.
pub(crate) const PROBES_AT_ONCE_MAX: usize = 64;
/// Regions that are remembered as unavailable. A batch waits for any other one.
pub(crate) const UNAVAILABLE_REGIONS_MAX: usize = 1024;
/// The pause before one of these is asked once more.
pub(crate) const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// One that is silent again within so long, with the same leader, is on probation.
pub(crate) const RELAPSE_TIME_MAX: Duration = Duration::from_secs(60);
/// Then it has to answer so often in a row: in less time than a write is put off for.
pub(crate) const PROBATION_ANSWERS: usize = 5;
/// With this pause in between.
pub(crate) const PROBATION_PAUSE: Duration = Duration::from_secs(1);
/// When one is found, the first so many of the store are asked, [`REGIONS_PER_ASK`] at a time: those of a TiB.
pub(crate) const SURVEYED_REGIONS_MAX: usize = 4096;
/// Or so many for a write: each takes a stream, and must not seem late because it has waited for one.
pub(crate) const SURVEYING_WRITES_MAX: usize = STORE_STREAMS_MAX / 2;
/// And then not again for so long.
pub(crate) const SURVEY_PAUSE: Duration = Duration::from_secs(10);

/// Keys that are remembered of what was tried in vain.
pub(crate) const UNREACHED_KEYS_MAX: usize = 256;

/// URLs of members of PD that are remembered. It has three or five.
pub(crate) const PD_MEMBERS_MAX: usize = 16;
/// After so long without an answer of the endpoints, those are asked too: the Connection Attempt Delay of RFC 8305.
pub(crate) const PD_ENDPOINTS_HEAD_START: Duration = Duration::from_millis(250);
/// Of an answer of PD's HTTP API. That for the size of the store has some 200 bytes for each store of TiKV.
pub(crate) const PD_ANSWER_BYTES_MAX: usize = 1 << 20;
/// A server uses one client of `tikv-client` for so long. That keeps routes and connections for ever, also of stores that were removed.
pub(crate) const CLIENT_AGE_MAX: Duration = Duration::from_secs(600);

/// Locks that one scan for them brings back.
pub(crate) const LOCKS_PER_SCAN: u32 = 1024;
/// Regions that one question to PD brings back.
pub(crate) const REGIONS_PER_ASK: usize = 1024;
/// For so many regions a step asks PD one by one, and then for [`REGIONS_PER_ASK`]: a single split is not worth that.
pub(crate) const SINGLE_ASKS_MAX: usize = 3;
/// The most borders of regions that cutting a span looks at; of more, the first count.
pub(crate) const BORDERS_MAX: usize = 1 << 16;
/// Regions whose borders are remembered. They are forgotten all together when there are more.
pub(crate) const REGIONS_KEPT_MAX: usize = 1 << 14;
/// How long an old connection has to answer, where no new one comes about. Each try at a machine that is gone takes so much longer.
pub(crate) const SIGN_OF_LIFE_TIME_MAX: Duration = Duration::from_millis(250);
/// Stores that commits keep two connections with, and reads two others. All are closed when there are more: those of removed stores would add up.
pub(crate) const STORES_KEPT_MAX: usize = 1 << 10;
/// How long a border is believed. An old one costs time, never a record.
pub(crate) const REGION_TIME_MAX: Duration = Duration::from_secs(60);

/// The shortest time for which old versions may be kept: a list of a large cluster takes seconds.
pub(crate) const GC_LIFETIME_MIN: Duration = Duration::from_secs(60);
/// What is no older than this by PD's clock has not been collected, whatever lifetime the collector has: half of [`GC_LIFETIME_MIN`].
pub(crate) const SAFE_AGE_MAX: Duration = Duration::from_secs(30);
/// The versions of an older snapshot are kept for so long behind a read of it: nobody says that a process was killed.
pub(crate) const READ_PAUSE_MAX: Duration = Duration::from_secs(600);
/// PD is told so no more often for one snapshot: it is a write there.
pub(crate) const HOLD_AGAIN_AFTER: Duration = Duration::from_secs(15);
/// And not at all for one that is older, as the whole cluster gives no space back meanwhile: `tidb_gc_max_wait_time` of TiDB.
pub(crate) const HELD_AGE_MAX: Duration = Duration::from_hours(24);

/// So many reads go on whose callers have given up: one is enough to find out that a store is silent.
pub(crate) const GIVEN_UP_READS_MAX: usize = 1;
