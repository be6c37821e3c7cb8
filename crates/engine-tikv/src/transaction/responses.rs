//! What a store answers to one request (`kvrpcpb`), with the fields that are used here.

use bytes::Bytes;
use prost::Message;
use tikv_client::{ProtoKeyError, ProtoRegionError};

/// Keys with their values.
pub(crate) type Records = Vec<(Bytes, Bytes)>;

/// To any step. Without an error it was carried out; with one, the records say nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Response {
    pub(super) region_error: Option<Box<ProtoRegionError>>,
    pub(super) errors: Vec<ProtoKeyError>,
    /// Of a read: those that exist.
    pub(super) records: Records,
}

/// To prewrite, commit, rollback and get. All but the first have one error at most, which on the wire is a list of one.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PlainResponse {
    #[prost(message, optional, boxed, tag = "1")]
    region_error: Option<Box<ProtoRegionError>>,
    #[prost(message, repeated, tag = "2")]
    errors: Vec<ProtoKeyError>,
}

impl From<PlainResponse> for Response {
    fn from(PlainResponse { region_error, errors }: PlainResponse) -> Response {
        Response { region_error, errors, records: Vec::new() }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct BatchGetResponse {
    #[prost(message, optional, boxed, tag = "1")]
    region_error: Option<Box<ProtoRegionError>>,
    #[prost(message, repeated, tag = "2")]
    pairs: Vec<KvPair>,
    #[prost(message, optional, boxed, tag = "5")]
    error: Option<Box<ProtoKeyError>>,
}

#[derive(Clone, PartialEq, Message)]
struct KvPair {
    #[prost(message, optional, boxed, tag = "1")]
    error: Option<Box<ProtoKeyError>>,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    /// A copy: one that is cached must not keep the whole message.
    #[prost(bytes = "vec", tag = "3")]
    value: Vec<u8>,
}

impl From<BatchGetResponse> for Response {
    fn from(BatchGetResponse { region_error, pairs, error }: BatchGetResponse) -> Response {
        let mut errors = Vec::from_iter(error.map(|error| *error));
        let mut records = Vec::with_capacity(pairs.len());
        for KvPair { error, key, value } in pairs {
            match error {
                Some(error) => errors.push(*error),
                None => records.push((key, value.into())),
            }
        }
        Response { region_error, errors, records }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_key_or_of_a_whole_read_does_not_look_like_an_absent_key() {
        let error = Some(Box::default());
        let pairs = vec![KvPair { error: error.clone(), ..Default::default() }];
        let of_key = BatchGetResponse { pairs, ..Default::default() };
        for response in [of_key, BatchGetResponse { error, ..Default::default() }].map(Response::from) {
            assert_eq!((response.errors.len(), response.records.len()), (1, 0));
        }
    }
}
