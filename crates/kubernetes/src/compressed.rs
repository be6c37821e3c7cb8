//! What an API server compresses since Kubernetes 1.38, where it is told to (KEP-6264; `k8s.io/apiserver/pkg/storage/value/compression`).

use std::io::Read;

use flate2::bufread::DeflateDecoder;

use crate::Node;

/// What a frame begins with. An algorithm and a checksum follow, and then the body.
pub(crate) const FRAME: &[u8] = b"\0k8s";
/// The body is the value.
const STORED: u8 = 0;
/// The body is the length of the value as a varint, and the value as in RFC 1951.
const DEFLATE: u8 = 1;
/// Kubernetes' `MaxPlaintextBytes`.
const INFLATED_BYTES_MAX: u64 = 1472 << 10;

/// What is behind [`FRAME`]. The checksum is not looked at. What cannot be read is not shown either: it may be a secret's data.
pub(crate) fn describe(frame: &[u8]) -> Node {
    let (algorithm, described) = match frame {
        [STORED, _, _, _, _, value @ ..] => ("stored", Some(crate::uncompressed(value))),
        [DEFLATE, _, _, _, _, body @ ..] => ("deflate", inflate(body).as_deref().map(crate::uncompressed)),
        _ => ("unknown", None),
    };
    let mut entries = match described {
        Some(Node::Map(entries)) => entries,
        _ => vec![("encoding".to_owned(), Node::text("kubernetes compressed, cannot be read"))],
    };
    entries.push(("compression".to_owned(), Node::text(algorithm)));
    Node::Map(entries)
}

fn inflate(mut body: &[u8]) -> Option<Vec<u8>> {
    let length =
        prost::encoding::decode_varint(&mut body).ok().filter(|length| *length <= INFLATED_BYTES_MAX)?;
    let mut value = Vec::new();
    DeflateDecoder::new(body).take(length + 1).read_to_end(&mut value).ok()?;
    (value.len() as u64 == length).then_some(value)
}
