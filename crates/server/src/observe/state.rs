use serde::{Deserialize, Serialize};

/// Of a key or a prefix so many bytes are shown: enough for a resource and a namespace of Kubernetes, whose names have up
/// to 63 and 253 characters but seldom do.
pub(super) const SHOWN_BYTES_MAX: usize = 128;

/// What one server knows of itself and of the store, at one moment: `GET /debug/state`.
///
/// Counters begin at 0 with the process; a rate is the difference of two states by that of their `at_millis`. Whoever reads
/// it passes over fields that it does not know, and takes one that is missing for empty: the server may be of another
/// version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The version of the program.
    pub version: String,
    /// What the server is called.
    pub name: String,
    /// Its member id, hexadecimal.
    pub member_id: String,
    /// The store's id, hexadecimal.
    pub cluster_id: String,
    /// When this was taken, in milliseconds of a clock that never goes back.
    pub at_millis: u64,
    /// Which start of the process this is of: another value says that all counters began anew.
    pub incarnation: String,
    /// The newest revision.
    pub revision: i64,
    /// The compacted revision; none before the first compaction.
    pub compacted: Option<i64>,
    /// How many keys exist.
    pub keys: u64,
    /// The term of the leader that is known.
    pub term: u64,
    /// Whether this server leads.
    pub leads: bool,
    /// What the leader is called; none while nobody is known to lead, or it is not reached.
    pub leader: Option<String>,
    /// The servers of the store; none where this one does not lead: only the leader knows.
    pub members: Option<Vec<MemberState>>,
    /// Revisions that the leader has published and this server does not show yet.
    pub lag_revisions: i64,
    /// What the engine does and takes.
    pub engine: EngineState,
    /// The calls of clients, of each method that was called.
    pub calls: Vec<CallState>,
    /// Watches in all.
    pub watch: WatchState,
    /// In the order of their keys.
    pub partitions: Vec<PartitionState>,
    /// Where the requests go.
    pub hot: HotPrefixesState,
    /// The watchers of this server that are the furthest behind, the slowest first; at most 20.
    pub slowest_watchers: Vec<WatcherState>,
}

/// A server of the store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberState {
    /// What it is called.
    pub name: String,
    /// Its member id, hexadecimal.
    pub id: String,
    /// The version of its program.
    pub version: String,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
}

/// The engine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineState {
    /// Bytes that it occupies.
    pub total_bytes: u64,
    /// Bytes of those that live records need.
    pub live_bytes: u64,
    /// Both are TiKV's estimate, in which all counts as live; 0 until PD has said.
    pub size_is_estimate: bool,
    /// The quota in bytes, 0 for none.
    pub quota_bytes: u64,
    /// How long it takes to commit a batch.
    pub commit_seconds: HistogramState,
    /// How long a sync of the embedded engine's log takes.
    pub fsync_seconds: HistogramState,
    /// Transactions that wait for a sequencer.
    pub queue_transactions: u64,
    /// About how many bytes wait or are being committed.
    pub queue_bytes: u64,
}

/// The calls of one method.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallState {
    /// Its path, `/service/method`.
    pub method: String,
    /// Whether a call lasts as long as the client likes.
    pub endless: bool,
    /// Calls begun.
    pub started: u64,
    /// Calls that ended with another code than OK.
    pub failed: u64,
    /// How long calls took.
    pub seconds: HistogramState,
}

/// What was measured, by size.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistogramState {
    /// The largest value of each bucket, ascending, in the unit of the field's name.
    pub bounds: Vec<f64>,
    /// How many were in each bucket; one more than bounds: the last is of those above all.
    pub counts: Vec<u64>,
}

/// The watches of this server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchState {
    /// Open streams.
    pub streams: i64,
    /// Open watchers.
    pub watchers: i64,
    /// Of them those that read history.
    pub reading_history: i64,
    /// Events sent.
    pub events: u64,
    /// From when a revision is visible to when it is handed to a watcher's connection.
    pub delivery_seconds: HistogramState,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionState {
    /// Its number.
    pub id: u32,
    /// Its first key, as text; empty for the one that begins before every key.
    pub start: String,
    /// The first key behind it, as text; none for the one that has no end.
    pub end: Option<String>,
    /// The server that writes it; none while nobody is known to.
    pub owner: Option<String>,
    /// Keys put or deleted in it, as this server has seen them published.
    pub events: u64,
    /// Bytes of keys and values put in it.
    pub bytes: u64,
    /// The last revision that changed something in it; none since the start of this server.
    pub revision: Option<i64>,
}

/// Where the requests go that this server carries out: the last 10 to 20 seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotPrefixesState {
    /// How many seconds that is.
    pub seconds: f64,
    /// One request in so many is counted now, for all.
    pub one_in: u64,
    /// Of reads, the hottest first; at most 20.
    pub reads: Vec<PrefixState>,
    /// Of keys put and deletions, the hottest first; at most 20.
    pub writes: Vec<PrefixState>,
}

/// A prefix: what its keys begin with, up to their last `/`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrefixState {
    /// As text: what is no UTF-8, no character to see, or `\` is escaped like `\x00`. Empty for keys without a `/`.
    pub prefix: String,
    /// At least so many in a second.
    pub per_second: f64,
}

/// A watcher that is behind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatcherState {
    /// Whose it is: the name in its certificate, and its address.
    pub client: String,
    /// What its keys begin with, as for [`PrefixState`].
    pub prefix: String,
    /// How many revisions have happened since the first that was not sent to it.
    pub revisions: u64,
    /// Events that wait for it in memory.
    pub events: u64,
    /// The bytes of those.
    pub bytes: u64,
    /// Whether it reads history.
    pub reads_history: bool,
}

/// Bytes as text for people: cut, and with everything escaped that is no text.
pub(super) fn shown(bytes: &[u8]) -> String {
    let part = bytes.get(..SHOWN_BYTES_MAX).unwrap_or(bytes);
    let mut text = String::with_capacity(part.len());
    for chunk in part.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' => text.push_str("\\\\"),
                // What could turn the direction of a line is nothing to see either.
                '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' => {
                    text.extend(character.escape_unicode());
                }
                control if control.is_control() => text.push_str(&format!("\\x{:02x}", u32::from(control))),
                other => text.push(other),
            }
        }
        chunk.invalid().iter().for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
    }
    if part.len() < bytes.len() {
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_shown_as_text_in_one_line() {
        for (bytes, text) in [
            (&b"/registry/pods/"[..], "/registry/pods/"),
            ("/größe/".as_bytes(), "/größe/"),
            (b"a\0b\n\\x\xff", "a\\x00b\\x0a\\\\x\\xff"),
            ("a\u{202e}b".as_bytes(), "a\\u{202e}b"),
        ] {
            assert_eq!(shown(bytes), text);
        }
        let long = vec![b'a'; SHOWN_BYTES_MAX + 1];
        assert_eq!(shown(&long), format!("{}…", "a".repeat(SHOWN_BYTES_MAX)));
    }
}
