use std::time::Duration;

use bytes::Bytes;
use tikv_client::{Error, ProtoKeyError, ProtoRegionError};
use tonic::Code;

use crate::limits::{PAUSE_WHEN_BUSY, REQUEST_TIME_MAX};

/// How much of an error's text goes into ours: those of `tikv-client` hold whole requests.
const TEXT_CHARACTERS_MAX: usize = 300;

/// What an error of a prewrite says for certain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// A key that must not exist does. Nothing of the transaction can ever be applied.
    Exists(Bytes),
    /// Somebody wrote to one of the keys meanwhile. Nothing of the transaction can ever be applied.
    Conflict,
    /// Nothing: the commit request may have been sent.
    Unclear,
}

/// Reads what `commit` of a transaction answered. Both certain refusals can only come from a prewrite, and the commit
/// request is sent when every prewrite has succeeded.
pub(crate) fn refusal(error: &Error) -> Refusal {
    match of_keys(error).filter_map(|error| error.already_exist.as_ref()).last() {
        Some(exists) => Refusal::Exists(Bytes::copy_from_slice(&exists.key)),
        None if of_keys(error).any(|error| error.conflict.is_some()) => Refusal::Conflict,
        None => Refusal::Unclear,
    }
}

/// Whether the error says that a lock's transaction is unknown at its primary key: nothing was ever written there. Its
/// owner is about to, or has died.
pub(crate) fn is_txn_not_found(error: &Error) -> bool {
    matches!(error, Error::TxnNotFound(_)) || of_keys(error).any(|error| error.txn_not_found.is_some())
}

/// Whether locks are in the way, of whatever kind.
pub(crate) fn is_about_locks(error: &Error) -> bool {
    all_in(error).any(|error| match error {
        Error::KeyError(error) => error.locked.is_some() || error.txn_not_found.is_some(),
        other => matches!(other, Error::ResolveLockError(_) | Error::TxnNotFound(_)),
    })
}

/// Whether what was asked for does not fit into a message.
pub(crate) fn is_too_large(error: &Error) -> bool {
    let says_so = |code| matches!(code, Code::OutOfRange | Code::ResourceExhausted);
    all_in(error).any(|error| matches!(error, Error::GrpcAPI(status) if says_so(status.code())))
}

/// Whether a store took no connection, or PD does not say where it is, as of one that was removed, or who leads a region. A request that fails on one that was made is another error.
pub(crate) fn is_not_connected(error: &Error) -> bool {
    all_in(error).any(|error| {
        matches!(error, Error::Grpc(_) | Error::InternalError { .. } | Error::LeaderNotFound { .. })
    })
}

/// Whether a store has taken a request, and not answered it in time.
pub(crate) fn is_late(error: &Error) -> bool {
    matches!(error, Error::GrpcAPI(status) if status.code() == Code::DeadlineExceeded)
}

/// Whether TiKV has no space left.
pub(crate) fn is_disk_full(error: &Error) -> bool {
    of_regions(error).any(|error| error.disk_full.is_some())
}

/// How long TiKV is to be left alone, if it says that it is busy: for as long as it asks for, where it does.
pub(crate) fn busy(error: &Error) -> Option<Duration> {
    let asked_ms =
        of_regions(error).filter_map(|error| Some(error.server_is_busy.as_ref()?.backoff_ms)).max()?;
    Some(if asked_ms == 0 { PAUSE_WHEN_BUSY } else { Duration::from_millis(asked_ms).min(REQUEST_TIME_MAX) })
}

/// Whether a record of the batch is larger than TiKV takes.
pub(crate) fn is_entry_too_large(error: &Error) -> bool {
    of_regions(error).any(|error| error.raft_entry_too_large.is_some())
}

/// The error in a line.
pub(crate) fn text(error: &Error) -> String {
    let text = all_in(error).find_map(said_by_tikv).unwrap_or_else(|| error.to_string());
    match text.char_indices().nth(TEXT_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// TiKV's own words, without the empty fields among which `tikv-client` prints them.
fn said_by_tikv(error: &Error) -> Option<String> {
    match error {
        Error::KeyError(error) if error.abort.contains("InvalidKeyMode") => Some(
            "TiKV takes keys of its API V2 alone: use a cluster with storage.api-version = 1, its default"
                .to_owned(),
        ),
        Error::KeyError(error) if !error.abort.is_empty() => Some(format!("TiKV: {}", error.abort)),
        Error::GrpcAPI(status) if is_late(error) => Some(format!("TiKV: {}", status.message())),
        Error::RegionError(error) if !error.message.is_empty() => Some(format!("TiKV: {}", error.message)),
        _ => None,
    }
}

fn of_keys(error: &Error) -> impl Iterator<Item = &ProtoKeyError> {
    all_in(error).filter_map(|error| if let Error::KeyError(error) = error { Some(&**error) } else { None })
}

fn of_regions(error: &Error) -> impl Iterator<Item = &ProtoRegionError> {
    all_in(error)
        .filter_map(|error| if let Error::RegionError(error) = error { Some(&**error) } else { None })
}

/// The error and all that it wraps, in their order: `tikv-client` wraps the same error in one way here and in another there.
fn all_in(error: &Error) -> impl Iterator<Item = &Error> {
    let mut left = vec![error];
    std::iter::from_fn(move || {
        let error = left.pop()?;
        match error {
            Error::MultipleKeyErrors(errors) | Error::ExtractedErrors(errors) => {
                left.extend(errors.iter().rev())
            }
            Error::UndeterminedError(inner) | Error::PessimisticLockError { inner, .. } => left.push(inner),
            _ => {}
        }
        Some(error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrapped(error: ProtoKeyError) -> Error {
        let inner = Error::MultipleKeyErrors(vec![Error::StringError("x".into()), error.into()]);
        Error::UndeterminedError(Box::new(Error::ExtractedErrors(vec![inner])))
    }

    fn exists() -> ProtoKeyError {
        let mut error = ProtoKeyError { already_exist: Some(Default::default()), ..Default::default() };
        if let Some(exists) = &mut error.already_exist {
            exists.key = b"k".to_vec();
        }
        error
    }

    fn conflict() -> ProtoKeyError {
        ProtoKeyError { conflict: Some(Default::default()), ..Default::default() }
    }

    /// As TiKV 8.1.2 says them.
    #[test]
    fn what_tikv_says_is_told_in_a_sentence() {
        let message = "store ids [1], errmsg propose failed: tikv disk full".to_owned();
        let full = Error::RegionError(Box::new(ProtoRegionError { message, ..ProtoRegionError::default() }));
        assert_eq!(text(&full), "TiKV: store ids [1], errmsg propose failed: tikv disk full");
        let abort = r#"Error(InvalidKeyMode { cmd: get, storage_api_version: V2, key: "01" })"#.to_owned();
        let refused = Error::KeyError(Box::new(ProtoKeyError { abort, ..ProtoKeyError::default() }));
        assert!(text(&Error::MultipleKeyErrors(vec![refused])).contains("storage.api-version = 1"));
    }

    #[test]
    fn a_refusal_is_found_however_deep_it_is_wrapped() {
        assert_eq!(refusal(&wrapped(exists())), Refusal::Exists("k".into()));
        assert_eq!(refusal(&wrapped(conflict())), Refusal::Conflict);
        let not_found = ProtoKeyError { txn_not_found: Some(Default::default()), ..Default::default() };
        assert!(is_txn_not_found(&wrapped(not_found.clone())) && is_about_locks(&wrapped(not_found)));
    }

    #[test]
    fn a_key_that_exists_says_more_than_a_conflict_beside_it() {
        for errors in [[exists(), conflict()], [conflict(), exists()]] {
            let error = Error::MultipleKeyErrors(errors.into_iter().map(Error::from).collect());
            assert_eq!(refusal(&error), Refusal::Exists("k".into()));
        }
    }

    #[test]
    fn whatever_says_nothing_for_certain_is_unclear() {
        let lost = Error::GrpcAPI(tonic::Status::unavailable("lost"));
        let aborted = ProtoKeyError { abort: "rolled back".into(), ..Default::default() };
        let busy = ProtoRegionError { server_is_busy: Some(Default::default()), ..Default::default() };
        for error in [lost, wrapped(aborted), busy.into(), Error::OnePcFailure] {
            assert_eq!(refusal(&error), Refusal::Unclear, "{error:?}");
        }
    }
}
