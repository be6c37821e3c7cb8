//! Small reads that come at the same moment share a message, whoever they are of (ADR 0038).
//!
//! Each is answered when the response of its region has come, so a region that hangs holds up no other. Whatever else goes wrong with the
//! message, each read then makes a call of its own.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;
use tonic::Status;

use super::Store;
use super::merging::{Read, merged};
use crate::limits::{GATHERED_KEYS_MAX, READ_TIME_MAX, SMALL_READ_KEYS_MAX};
use crate::transaction::messages::BatchGetRequest;
use crate::transaction::responses::{BatchGetResponse, Response};

/// A message that is not sent yet.
pub(super) struct Gathering {
    reads: mpsc::Sender<Read>,
    keys: usize,
}

impl Store {
    /// As [`Store::send`], without a limit of time.
    pub(super) async fn read_all(
        self: &Arc<Self>,
        requests: Vec<BatchGetRequest>,
        responses: &mut [Option<Response>],
    ) -> Result<(), Status> {
        let shared = self.gather(&requests);
        let reads =
            requests.into_iter().zip(shared).zip(responses).map(|((request, shared), place)| async move {
                *place = Some(match shared.await {
                    Ok(response) => response,
                    // Boxed: it is large, and rare under load.
                    Err(_) => {
                        Box::pin(self.call::<BatchGetResponse>(BatchGetRequest::PATH, request)).await?.into()
                    }
                });
                Ok(())
            });
        join_all(Vec::from_iter(reads)).await.into_iter().collect()
    }

    /// Where the response to each will be, unless it has to be asked for alone.
    fn gather(self: &Arc<Self>, requests: &[BatchGetRequest]) -> Vec<oneshot::Receiver<Response>> {
        let mut gathering = self.gathering.lock();
        let join = |request: &BatchGetRequest| {
            let ((caller, response), keys) = (oneshot::channel(), request.keys.len());
            if keys <= SMALL_READ_KEYS_MAX {
                gathering.take_if(|last| last.reads.is_closed() || last.keys + keys > GATHERED_KEYS_MAX);
                let open = gathering.get_or_insert_with(|| self.begin_gathering());
                open.keys += keys;
                drop(open.reads.try_send((request.clone(), caller)));
            }
            response
        };
        requests.iter().map(join).collect()
    }

    /// Its task goes on when the callers give up, as any client may: TiKV takes it badly when a stream ends with commands under way.
    fn begin_gathering(self: &Arc<Self>) -> Gathering {
        let ((reads, mut gathered), mut task, store) =
            (mpsc::channel(GATHERED_KEYS_MAX), JoinSet::new(), self.clone());
        task.spawn(async move {
            // All that are ready run first: one answer of PD brings the timestamps of many.
            yield_now().await;
            {
                let _nobody_is_joining = store.gathering.lock();
                gathered.close();
            }
            let reads = Vec::from_iter(std::iter::from_fn(|| gathered.try_recv().ok()));
            if reads.len() > 1
                && let Ok(_turn) = store.turns.try_acquire()
            {
                drop(timeout(READ_TIME_MAX, Box::pin(store.read_together(reads))).await);
            }
        });
        task.detach_all();
        Gathering { reads, keys: 0 }
    }

    async fn read_together(&self, reads: Vec<Read>) -> Result<(), Status> {
        let (requests, mut callers) = merged(reads, self.value_size.keys_max());
        let (mut responses, mut largest) = (vec![None; requests.len()], 0);
        let hand_out = |responses: &mut [Option<Response>]| {
            for (response, callers) in responses.iter_mut().zip(&mut callers) {
                if let Some(response) = response {
                    largest = response.records.iter().map(|(_, value)| value.len()).fold(largest, usize::max);
                    std::mem::take(callers).answer(std::mem::take(response));
                }
            }
        };
        self.exchange(requests, &mut responses, hand_out).await?;
        self.value_size.seen(largest);
        Ok(())
    }
}
