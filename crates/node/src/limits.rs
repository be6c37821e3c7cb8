use rustix::process::{Resource, getrlimit, setrlimit};
use server::ClientLimits;
use tracing::{debug, warn};

/// Raises the number of files and connections that the process may have open to the most that it is allowed. The
/// usual soft limit of 1024, kept low for old programs, is less than the clients of a larger cluster.
pub fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        warn!(%error, "the limit of open files stays as it is");
    }
}

/// Has the system give this process no transparent huge pages, whatever the machine is set to. One of them stays whole while
/// the allocator uses any part of it, which was a tenth to a quarter of all memory, for no gain in CPU (`docs/performance.md`).
pub(crate) fn decline_huge_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        debug!(%error, "transparent huge pages stay as they are");
    }
}

/// What the process keeps of its files for itself: the engine's segments, the log, what is read now and then, and 128 connections
/// for metrics and health.
const OWN_FILES_MIN: u64 = 384;

/// The limits that are `wanted`, with no more connections than the process may have files for.
pub(crate) fn within_open_files(wanted: &ClientLimits) -> ClientLimits {
    getrlimit(Resource::Nofile).current.map_or_else(|| wanted.clone(), |files| within(wanted, files))
}

fn within(limits: &ClientLimits, files: u64) -> ClientLimits {
    let (wanted, per_client) = (limits.connections_max, limits.connections_per_client_max);
    let possible = usize::try_from(files.saturating_sub(OWN_FILES_MIN).max(1)).unwrap_or(usize::MAX);
    // Somewhat fewer is what usual limits leave of the default, and no reason to worry anybody.
    if possible < wanted / 2 {
        warn!(
            wanted,
            possible, "the limit of open files allows fewer connections: raise it (ulimit -n, LimitNOFILE=)"
        );
    }
    // Where one client was not to have all of them, it still has not.
    let share = if per_client < wanted && possible < wanted { possible.div_ceil(2) } else { per_client };
    ClientLimits {
        connections_max: possible.min(wanted),
        connections_per_client_max: share.min(per_client),
        ..limits.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_files_do_not_let_one_client_have_all_connections() {
        let of = |connections_per_client_max, files| {
            let limits =
                within(&ClientLimits { connections_per_client_max, ..ClientLimits::default() }, files);
            (limits.connections_max, limits.connections_per_client_max)
        };
        assert_eq!(of(4096, 1 << 20), (20_000, 4096));
        assert_eq!(of(4096, 16_384), (16_000, 4096));
        assert_eq!(of(4096, 4096), (3712, 1856));
        assert_eq!(of(20_000, 4096), (3712, 20_000), "as behind a proxy");
    }
}
