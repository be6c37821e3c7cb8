//! The time that a client gives a call.

use std::time::Duration;

use base::Clock;
use http::HeaderMap;

/// A read is overdue when no more than this part of its time is left, as a write is with 2 s of 7 (ADR 0070).
const OVERDUE_TIME_PART: u32 = 3;

/// From when on a read that comes now with these headers is overdue: [`Duration::MAX`] where it has no deadline.
pub(super) fn overdue_at(headers: &HeaderMap, clock: &dyn Clock) -> Duration {
    time_limit(headers).map_or(Duration::MAX, |limit| clock.now() + limit - limit / OVERDUE_TIME_PART)
}

/// Of gRPC's header for it; none where that is missing, or makes no sense.
pub(crate) fn time_limit(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // At most eight digits, by gRPC's own rule.
    let number = number.parse::<u32>().ok().filter(|_| number.len() <= 8)?;
    match unit {
        "H" => Some(Duration::from_secs(u64::from(number) * 3600)),
        "M" => Some(Duration::from_secs(u64::from(number) * 60)),
        "S" => Some(Duration::from_secs(u64::from(number))),
        "m" => Some(Duration::from_millis(u64::from(number))),
        "u" => Some(Duration::from_micros(u64::from(number))),
        "n" => Some(Duration::from_nanos(u64::from(number))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_a_client_gives_is_read_as_grpc_writes_it() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            time_limit(&headers)
        };
        assert_eq!(read("2S"), Some(Duration::from_secs(2)));
        assert_eq!(read("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(read("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(
            (read("7M"), read("3u"), read("4n")),
            (Some(Duration::from_secs(420)), Some(Duration::from_micros(3)), Some(Duration::from_nanos(4)),)
        );
        for wrong in ["", "S", "1", "-1S", "123456789S", "1x"] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
        assert_eq!(time_limit(&HeaderMap::new()), None);
    }
}
