//! The user keys, and all that is done with them: partitions, each a contiguous range of keys with one log and one owner,
//! over one state in memory.
//!
//! A write travels [`UserKeys::txn`] → the sequencer of its partition, or the one for several (evaluated against the index,
//! together with all that wait) → one engine batch that inserts the log's next slot → publication in the order of revisions
//! (history, followers), and the answer. A read opens a [`View`] at one exact revision and pages through it. Watchers follow
//! the published batches and read what lies further back through [`UserKeys::events`].
//!
//! What a store holds that nobody serves is read by a [`LogReader`] and a [`StoredState`].
//!
//! A process that does not own the partitions has the same state as a [`Replica`], fed with what the owner publishes or
//! from the logs; it becomes the owner through a [`Candidate`], without loading anything again.
//!
//! This crate must never depend on the wire protocol, on how watchers and leases are driven, or on which engine it
//! runs on.
//!
//! Invariants (`docs/invariants.md`): only one batch can ever hold a slot, and it is wholly visible or not at all;
//! nothing of a batch is shown before it is durable; a read at X sees exactly the writes at or below X; nothing at
//! or below a published revision appears later; an error says whether the write can have happened.

mod asking;
mod assignment;
mod assignments;
mod attachments;
mod begun;
#[cfg(feature = "benching")]
pub mod benching;
mod by_place;
mod claims;
mod commands;
mod complaints;
mod desk;
mod error;
mod evaluate;
mod events;
mod group_commit;
mod history;
mod import;
mod index;
mod lag;
mod leadership;
mod log_reader;
mod log_writer;
mod migration;
mod numbering;
mod office;
mod open;
mod outcome;
mod ownership;
mod pins;
mod previous;
mod range;
mod reader;
mod reclaim;
mod records;
mod replaced;
mod replica;
mod role;
mod rooms;
mod route;
mod sequencer;
mod shared_log;
mod source;
mod splitting;
mod state;
mod stored;
mod system;
mod traced;
mod user_keys;
mod values;

pub use assignment::{Before, FromOwner, Grant, Proof, Settled, Tenure, ToOwner};
pub use assignments::{Assignments, Owners};
pub use complaints::Complaints;
pub use error::{ReadFailure, SystemFailure, TxnFailure};
pub use events::EventsPage;
pub use group_commit::GroupLimits;
pub use import::{Import, ImportFailure, KeyTooLong};
pub use lag::LAGGING_TIME_MIN;
pub use layout::meta::Leader;
pub use leadership::{LeaderLease, NotConfirmed, Outages};
pub use log_reader::{Content, LogFailure, LogHead, LogItem, LogPage, LogReader};
pub use migration::{Arrival, Copied, Ending, Migration, MigrationFailure, Page, Ready};
pub use numbering::UNSHOWN_BYTES_MAX;
pub use open::{BatchLimits, Candidate, KnownEnds, OpenFailure, Presence, Settings, Store, World};
pub use outcome::{BranchOutcome, OpOutcome, RangeOutcome, TxnOutcome};
pub use reader::{Chunk, ChunkKeys, ChunkLimits, Extent, Facts, Listed, View};
pub use replica::{Applied, Replica, event_of};
pub use role::{Authority, Confirmed};
pub use sequencer::{BatchKind, Detached, Gate};
pub use splitting::SplitFailure;
pub use state::{Follower, INDEX_CHECK, PartitionLoad};
pub use stored::StoredState;
pub use system::{System, SystemFollower};
pub use user_keys::{ANSWER_BYTES_MAX, CarriedOut, UserKeys, Waiting};
