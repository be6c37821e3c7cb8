//! The cluster as `tikv-client` sees it, seen anew when that is of no more use.
//!
//! `tikv-client` 0.4 keeps what it has: a connection that fell silent without an end, a region's leader that refuses every
//! connection, a certificate beside the key that replaced its own. A process that was started again would have none of these.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tikv_client::TransactionClient;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::config::Config;
use crate::error::text;
use crate::limits::{CLIENT_AGE_MAX, READ_TIME_MAX, REQUEST_TIME_MAX};
use crate::pd::{Pd, certificates};
use crate::read::view;
use crate::retry::Tries;

/// See the module.
pub(crate) struct Client {
    now: Arc<RwLock<Made>>,
    renewing: Mutex<Option<Renewing>>,
    pd: Arc<Pd>,
}

/// Another one that is being made, or was made last. It goes on when nobody waits for it any more, and ends with this.
struct Renewing {
    /// Closed when it is over.
    over: watch::Receiver<()>,
    _task: JoinSet<()>,
}

struct Made {
    client: TransactionClient,
    at: Duration,
    /// The [`certificates`], read before it read them.
    certificates: Vec<u8>,
    /// Those of PD, as they were known then: it hears of others only when it has lost the leader, and from one of these.
    members: Vec<String>,
}

impl Client {
    /// Connects with the cluster; the error says why not.
    pub(crate) async fn connect(config: &Config, pd: Arc<Pd>) -> Result<Client, String> {
        let made = make(config, &pd).await?;
        Ok(Client { now: Arc::new(RwLock::new(made)), renewing: Mutex::default(), pd })
    }

    /// What requests go through.
    pub(crate) fn now(&self) -> TransactionClient {
        self.now.read().client.clone()
    }

    /// Connects anew after something was tried in vain for its whole time, from `since` on; unless that was done
    /// meanwhile. Waits for that as long as a read may take. While the cluster does not answer everything stays as it is.
    pub(crate) async fn renew(&self, config: &Config, since: Duration) {
        let mut over = {
            let mut renewing = self.renewing.lock();
            if self.now.read().at >= since {
                return;
            }
            renewing.take_if(|last| last.is_over());
            let begin = || Renewing::begin(self.now.clone(), config.clone(), self.pd.clone());
            renewing.get_or_insert_with(begin).over.clone()
        };
        // Nothing is ever sent: it changes when it is closed.
        if timeout(READ_TIME_MAX, over.changed()).await.is_err() {
            warn!("still connecting with TiKV: PD has no leader that answers");
        }
    }

    /// Connects anew before anything fails, if the certificates were renewed, PD has other members, or this one is old: else its next new connection, weeks later
    /// and just when PD or a store changes, would be tried in vain for seconds. After an error everything stays as it is.
    pub(crate) async fn refresh(&self, config: &Config) -> Result<(), String> {
        let (now, certificates) = (config.clock.now(), certificates(config.tls.as_ref()));
        let members = config.pd_members.get().urls;
        let is_fresh = |made: &Made| {
            made.certificates == certificates && made.members == members && now < made.at + CLIENT_AGE_MAX
        };
        if !is_fresh(&self.now.read()) {
            let made = make(config, &self.pd).await?;
            // Stores may refuse a certificate that PD takes, while the old connections with them work.
            let read = async {
                let now = made.client.current_timestamp().await?;
                view(&made.client, &now).get("orlop".to_owned()).await
            };
            timeout(READ_TIME_MAX, read)
                .await
                .map_err(|_| "no store has answered in time")?
                .map_err(|error| text(&error))?;
            *self.now.write() = made;
        }
        Ok(())
    }

    /// When that was begun which requests go through.
    #[cfg(all(test, feature = "cluster-tests"))]
    pub(crate) fn made_at(&self) -> Duration {
        self.now.read().at
    }
}

impl Renewing {
    fn begin(now: Arc<RwLock<Made>>, config: Config, pd: Arc<Pd>) -> Renewing {
        let (under_way, over) = watch::channel(());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _under_way = under_way;
            match make_in_time(&config, &pd).await {
                Ok(made) => {
                    info!("connected with TiKV anew: over the old connections something was tried in vain");
                    *now.write() = made;
                }
                Err(reason) => warn!(reason, "TiKV does not answer"),
            }
        });
        Renewing { over, _task: task }
    }

    fn is_over(&self) -> bool {
        self.over.has_changed().is_err()
    }
}

/// Tries for as long as a read does: PD takes some seconds to elect a leader.
async fn make_in_time(config: &Config, pd: &Pd) -> Result<Made, String> {
    let mut tries = Tries::new(&*config.clock, READ_TIME_MAX);
    loop {
        let made = make(config, pd).await;
        if made.is_ok() || !tries.again().await {
            return made;
        }
    }
}

async fn make(config: &Config, pd: &Pd) -> Result<Made, String> {
    let (at, certificates) = (config.clock.now(), certificates(config.tls.as_ref()));
    let client = with_request_time(config, pd, REQUEST_TIME_MAX).await?;
    Ok(Made { client, at, certificates, members: config.pd_members.get().urls })
}

/// A new client, each of whose requests may take so long.
pub(crate) async fn with_request_time(
    config: &Config,
    pd: &Pd,
    time: Duration,
) -> Result<TransactionClient, String> {
    let settings = tikv_client::Config::default()
        .with_timeout(time)
        .with_grpc_max_decoding_message_size(config.message_bytes_max);
    pd.new_client(settings).await.map_err(|error| error.to_string())
}
