//! Calls of clients that go to another member many in a message: a stream of HTTP/2 for each costs both sides more than
//! carrying the call out does.
//!
//! One stream for each connection takes them there and the answers back ([`sending`]); the other end carries them out side by
//! side ([`serving`]).

mod exchange;
mod sending;
pub(super) mod serving;

pub(super) use exchange::response_of;
pub(crate) use sending::Packing;
pub(super) use sending::{Queue, open};
pub(crate) use serving::ForMembers;

/// A call with a larger body has a stream of its own: others would wait behind it.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;
/// So many calls or answers go in one message at most, and no more once they have so many bytes together.
const IN_MESSAGE_MAX: usize = 1024;
const MESSAGE_BYTES: usize = 1 << 20;
