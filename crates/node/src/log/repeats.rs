//! A bound on how often the same warning or error is written.
//!
//! Many are written for each request that fails. While TiKV is away that can be thousands a second, and the kubelet, which keeps 50 MiB of a
//! container's log, would soon have dropped the line that says why.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, warn};
use tracing_subscriber::layer::{Context, Filter};

/// So many records of one place in the code are written in a [`WINDOW`].
const REPEATS_MAX: u64 = 100;
const WINDOW: Duration = Duration::from_secs(10);

/// Counts the records of this window, by their places in the code. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Repeats(Arc<Mutex<HashMap<Identifier, Repeated>>>);

#[derive(Default)]
struct Repeated {
    times: u64,
    /// Of the first one that was left out.
    message: String,
}

impl Repeats {
    /// With a thread that ends the windows for as long as the process lives: the log is there before any runtime. `None` where the
    /// system has no thread for it.
    pub(super) fn start() -> Option<Repeats> {
        let repeats = Repeats::default();
        let counted = repeats.clone();
        let end_windows = move || {
            loop {
                std::thread::park_timeout(WINDOW);
                counted.end_window();
            }
        };
        std::thread::Builder::new().name("log".to_owned()).spawn(end_windows).ok().map(|_| repeats)
    }

    /// Says what was left out.
    fn end_window(&self) {
        let window = std::mem::take(&mut *self.0.lock());
        for Repeated { times, message } in window.into_values().filter(|of| of.times > REPEATS_MAX) {
            warn!(count = times - REPEATS_MAX, like = message, "records were left out of the log");
        }
    }
}

impl<S> Filter<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        if !is_counted(event.metadata()) {
            return true;
        }
        let mut window = self.0.lock();
        let repeated = window.entry(event.metadata().callsite()).or_default();
        repeated.times += 1;
        if repeated.times == REPEATS_MAX + 1 {
            event.record(&mut |field: &Field, value: &dyn Debug| {
                if field.name() == "message" {
                    repeated.message = format!("{value:?}");
                }
            });
        }
        repeated.times <= REPEATS_MAX
    }

    // These leave all else to the filter beside this one, so that a level that is off still costs nothing.

    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_counted(metadata) { Interest::sometimes() } else { Interest::always() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }
}

fn is_counted(metadata: &Metadata<'_>) -> bool {
    metadata.is_event() && *metadata.level() <= Level::WARN
}

#[cfg(test)]
mod tests {
    use tracing::info;
    use tracing_subscriber::Layer;
    use tracing_subscriber::filter::FilterExt;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn a_flood_of_one_warning_is_cut_and_counted_and_hides_no_other_record() {
        let (repeats, file) = (Repeats::default(), tempfile::NamedTempFile::new().unwrap());
        let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(file.reopen().unwrap());
        let lines = lines.with_filter(LevelFilter::INFO.and(Some(repeats.clone())));
        assert_eq!(lines.max_level_hint(), Some(LevelFilter::INFO));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), || {
            for requests in [1000, 100] {
                for request in 0..requests {
                    warn!(request, "it has failed");
                    info!("it has moved");
                }
                warn!("this is why");
                repeats.end_window();
            }
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        let texts =
            ["request=", "it has moved", "this is why", "left out", "count=900 like=\"it has failed\""];
        assert_eq!(texts.map(|text| log.matches(text).count()), [200, 1100, 2, 1, 1]);
    }
}
