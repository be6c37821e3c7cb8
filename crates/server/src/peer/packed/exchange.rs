//! Requests and responses of HTTP with whole bodies, as parts of a message.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt, Full};
use proto::peer as wire;
use tonic::Status;
use tonic::body::Body;

use crate::grpc::message::whole_answer;

/// The request that a call stands for; the text says what is wrong with it.
pub(super) fn request_of(call: wire::Call) -> Result<Request<Body>, String> {
    let mut request = Request::new(Body::new(Full::new(call.body)));
    // It may go on from here by itself.
    *request.method_mut() = Method::POST;
    *request.uri_mut() = call.path.parse().map_err(|_| format!("{:?} is no path", call.path))?;
    *request.headers_mut() = headers_from_wire(call.headers)?;
    Ok(request)
}

/// The answer with this response, once its body has come to its end.
pub(super) async fn answer_with(number: u64, response: Response<Body>) -> wire::Answer {
    let (head, body) = response.into_parts();
    match body.collect().await {
        Ok(body) => {
            let trailers = body.trailers().map(headers_to_wire).unwrap_or_default();
            let headers = headers_to_wire(&head.headers);
            wire::Answer { number, headers, body: body.to_bytes(), trailers }
        }
        Err(status) => refusal(number, status),
    }
}

/// The answer to a call that has no other.
pub(super) fn refusal(number: u64, status: Status) -> wire::Answer {
    let headers = headers_to_wire(status.into_http::<Body>().headers());
    wire::Answer { number, headers, ..wire::Answer::default() }
}

/// The response that an answer stands for; the text says what is wrong with it. It has memory of its own: a client that does not take it
/// would keep the answers of all others in the message, which nothing counts against it.
pub(in crate::peer) fn response_of(answer: wire::Answer) -> Result<Response<Body>, String> {
    let body = Bytes::copy_from_slice(&answer.body);
    let mut response = Response::new(whole_answer(body, headers_from_wire(answer.trailers)?));
    *response.headers_mut() = headers_from_wire(answer.headers)?;
    Ok(response)
}

pub(super) fn headers_to_wire(headers: &HeaderMap) -> Vec<wire::Header> {
    let header = |(name, value): (&HeaderName, &HeaderValue)| wire::Header {
        name: name.as_str().to_owned(),
        value: Bytes::copy_from_slice(value.as_bytes()),
    };
    headers.iter().map(header).collect()
}

fn headers_from_wire(headers: Vec<wire::Header>) -> Result<HeaderMap, String> {
    let mut map = HeaderMap::try_with_capacity(headers.len()).map_err(|error| error.to_string())?;
    for wire::Header { name, value } in headers {
        let read = HeaderName::from_bytes(name.as_bytes()).ok().zip(HeaderValue::from_bytes(&value).ok());
        let (name, value) = read.ok_or_else(|| format!("{name:?} is no header"))?;
        map.try_append(name, value).map_err(|error| error.to_string())?;
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn more_headers_than_a_map_takes_are_refused() {
        let header = wire::Header { name: "a".to_owned(), value: Bytes::new() };
        headers_from_wire(vec![header; 25_000]).unwrap_err();
    }

    #[tokio::test]
    async fn a_request_is_what_it_was_at_the_other_end() {
        let said = headers(&[("orlop-client", ""), ("traceparent", "00-1-2-01")]);
        let call = wire::Call {
            number: 1,
            path: "/etcdserverpb.KV/Put".to_owned(),
            headers: headers_to_wire(&said),
            body: Bytes::from_static(b"\0\0\0\0\x01x"),
        };
        let request = request_of(call).unwrap();
        assert_eq!(request.method(), Method::POST);
        assert_eq!((request.uri().path(), request.headers()), ("/etcdserverpb.KV/Put", &said));
        assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), &b"\0\0\0\0\x01x"[..]);
    }

    #[tokio::test]
    async fn a_response_is_what_it_was_at_the_other_end() {
        let trailers = headers(&[("grpc-status", "0")]);
        let body = Full::new(Bytes::from_static(b"answer")).with_trailers({
            let trailers = trailers.clone();
            async { Some(Ok(trailers)) }
        });
        let mut response = Response::new(Body::new(body));
        response.headers_mut().insert("content-type", "application/grpc".parse().unwrap());
        let said = response.headers().clone();
        let response = response_of(answer_with(7, response).await).unwrap();
        assert_eq!(response.headers(), &said);
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.trailers(), Some(&trailers));
        assert_eq!(body.to_bytes(), &b"answer"[..]);
    }

    #[test]
    fn a_response_does_not_keep_the_message_that_it_came_in() {
        let message = Bytes::from(vec![b'0'; 1000]);
        let headers = vec![wire::Header { name: "a".to_owned(), value: message.slice(..1) }];
        let answer = wire::Answer { number: 1, trailers: headers.clone(), headers, body: message.slice(..9) };
        let _response = response_of(answer).unwrap();
        assert!(message.is_unique());
    }

    #[tokio::test]
    async fn an_error_stays_one_without_a_body() {
        let status = Status::unavailable("not now");
        let response = response_of(refusal(7, status)).unwrap();
        let read = Status::from_header_map(response.headers()).unwrap();
        assert_eq!((read.code(), read.message()), (tonic::Code::Unavailable, "not now"));
        assert!(http_body::Body::is_end_stream(response.body()));
    }

    #[test]
    fn what_is_no_request_is_refused() {
        let header = |name: &str| wire::Header { name: name.to_owned(), value: Bytes::new() };
        let call = |path: &str, name: &str| wire::Call {
            path: path.to_owned(),
            headers: vec![header(name)],
            ..wire::Call::default()
        };
        assert!(request_of(call("/a/b", "name")).is_ok());
        assert!(request_of(call("/a b", "name")).is_err());
        assert!(request_of(call("/a/b", "a name")).is_err());
    }
}
