//! How long a call has until the server that has forwarded it gives up (`docs/adr/0067-what-is-overdue-goes-last.md`). The client's own
//! deadline is another matter. A server of an earlier version says nothing, and heeds nothing.

use std::time::Duration;

use http::{Extensions, HeaderMap};

/// In milliseconds.
const TIME_LEFT: &str = "orlop-time-left";
/// Of a call that has waited for less it is not said: nearly all do without the header.
const WAITED_TIME_MIN: Duration = Duration::from_millis(100);

/// An extension of the request.
#[derive(Clone, Copy)]
struct TimeLeft(Duration);

/// Says in the headers of a call on its way to another server what is `left` of this one's `timeout`.
pub(super) fn say(headers: &mut HeaderMap, left: Duration, timeout: Duration) {
    if left + WAITED_TIME_MIN <= timeout {
        headers.insert(TIME_LEFT, u32::try_from(left.as_millis()).unwrap_or(u32::MAX).into());
    }
}

/// Takes note of what another server has said.
pub(crate) fn hear<B>(request: &mut http::Request<B>) {
    let millis = request.headers().get(TIME_LEFT).and_then(|said| said.to_str().ok()?.parse::<u32>().ok());
    if let Some(millis) = millis {
        request.extensions_mut().insert(TimeLeft(Duration::from_millis(millis.into())));
    }
}

/// How long a call had when it came to a server with this `timeout`.
pub(crate) fn of(extensions: &Extensions, timeout: Duration) -> Duration {
    extensions.get().map_or(timeout, |TimeLeft(left)| timeout.min(*left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_what_it_has_left_at_the_other_server_and_no_more_than_any_has_here() {
        let heard = |(left, timeout)| {
            let mut request = http::Request::new(());
            say(request.headers_mut(), Duration::from_millis(left), Duration::from_millis(timeout));
            hear(&mut request);
            (request.headers().len(), of(request.extensions(), Duration::from_secs(7)).as_millis())
        };
        let said = [(6901, 7000), (6900, 7000), (5000, 15_000), (9000, 15_000)];
        assert_eq!(said.map(heard), [(0, 7000), (1, 6900), (1, 5000), (1, 7000)]);
    }
}
