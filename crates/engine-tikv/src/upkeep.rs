//! For an engine that runs for months: what it knows of the way to the cluster is renewed before that is needed.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use crate::shared::Shared;

/// Less than it takes to replace the members of PD, and little beside a certificate's life.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Until the engine is closed.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        shared.config.clock.sleep(LOOK_EVERY).await;
        if shared.closed().is_some() {
            return;
        }
        look(&shared).await;
    }
}

pub(crate) async fn look(shared: &Shared) {
    // That PD does not answer is said by all who need it.
    if shared.pd.refresh_members().await.is_ok()
        && let Err(reason) = shared.client.refresh(&shared.config).await
    {
        warn!(reason, "no new connection with TiKV can be made; those that are there are still used");
    }
}
