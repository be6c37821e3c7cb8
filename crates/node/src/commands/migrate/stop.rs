use std::time::Duration;

use super::failure::MigrateFailure;
use crate::signals::Signals;

/// Whether somebody has asked this process to stop.
pub(super) struct Stop {
    signals: Signals,
    is_asked: bool,
}

impl Stop {
    /// From now on a signal does not end the process by itself.
    pub(super) fn listen() -> std::io::Result<Stop> {
        Ok(Stop { signals: Signals::listen()?, is_asked: false })
    }

    /// Completes when somebody has asked. Cancel-safe.
    pub(super) async fn asked(&mut self) {
        if !self.is_asked {
            self.signals.next().await;
            self.is_asked = true;
        }
    }

    /// What `work` comes to, unless somebody asks before, or has.
    pub(super) async fn or<T>(
        &mut self,
        work: impl Future<Output = Result<T, MigrateFailure>>,
    ) -> Result<T, MigrateFailure> {
        tokio::select! {
            biased;
            () = self.asked() => Err(MigrateFailure::Stopped),
            done = work => done,
        }
    }

    /// As if a signal had come, which would reach all tests of the process.
    #[cfg(test)]
    pub(super) fn ask(&mut self) {
        self.is_asked = true;
    }

    /// Whether somebody asks within this time.
    pub(super) async fn asked_within(&mut self, time: Duration) -> bool {
        tokio::time::timeout(time, self.asked()).await.is_ok()
    }

    /// Whether somebody has asked by now.
    pub(super) async fn is_asked(&mut self) -> bool {
        self.asked_within(Duration::ZERO).await
    }
}
