//! One step for many keys: sent to the stores that lead their regions, and again until each key is answered for.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use tikv_client::{Backoff, Error, Timestamp, TransactionClient};
use tokio::time::sleep;

use super::messages::{Exempt, Mutation, Step};
use super::parts::{Part, bundled};
use super::pauses::Pauses;
use super::responses::Records;
use super::routes::{Lane, Open, Routes};
use crate::error::{busy, is_disk_full, is_entry_too_large, is_too_large};
use crate::limits::MESSAGES_AT_ONCE_MAX;
use crate::young_locks::are_young;

/// Sends the steps of one transaction.
#[derive(Clone)]
pub(super) struct Sender {
    pub(super) routes: Arc<Routes>,
    pub(super) lane: Lane,
    pub(super) client: TransactionClient,
    pub(super) start: Timestamp,
}

/// Why a part is not known to be carried out.
pub(super) enum Setback {
    /// Locks of others were in the way, and are gone now.
    Cleared,
    /// Sending it again may help, after a pause.
    Passing(Error),
    /// It does not, or not before whoever asked has done something about it.
    Lasting(Error),
}

/// What came of sending a step once.
pub(super) struct Sent<'m> {
    records: Records,
    /// All that it is not known to be carried out for, and why.
    pub(super) open: Setbacks<'m>,
}

type Setbacks<'m> = Vec<(Vec<&'m Mutation>, Setback)>;

impl Sender {
    /// Sends the step for all these, which are in order, and then again for those that were not answered for, as long as there
    /// are [`Pauses`]. Each step may be carried out twice. Answers what a read has found; the error holds those of all parts.
    ///
    /// It is exempt from flow control only after a pause for that: so it is still slowed down, and TiKV has fewer threads for such requests.
    pub(super) async fn carry_out<S: Step>(
        &self,
        step: &S,
        mutations: &[Mutation],
        exempt: Exempt,
    ) -> Result<Records, Error> {
        let mut open: Vec<&Mutation> = mutations.iter().collect();
        let (mut records, mut pauses) = (Vec::new(), Pauses::new(S::IS_READ));
        while !open.is_empty() {
            let (mut errors, mut lasts) = (Vec::new(), false);
            let from_flow_control = exempt.from_flow_control && pauses.met_busy_store();
            let exempt = Exempt { from_flow_control, ..exempt };
            let sent = self.round(step, std::mem::take(&mut open), exempt).await;
            records.extend(sent.records);
            for (mutations, setback) in self.resolve_all(sent.open, pauses.in_all()).await {
                open.extend(mutations);
                lasts |= matches!(setback, Setback::Lasting(_));
                if let Setback::Passing(error) | Setback::Lasting(error) = setback {
                    errors.push(error);
                }
            }
            open.sort_unstable_by_key(|mutation| &mutation.key);
            if !errors.is_empty() {
                match pauses.after(&errors) {
                    Some(pause) if !lasts => sleep(pause).await,
                    _ => return Err(joined(errors)),
                }
            }
        }
        Ok(records)
    }

    /// Sends a step for one key until its region answers, whatever that is: also that it is busy or full.
    pub(super) async fn probe<S: Step>(&self, step: &S, key: &Mutation) -> Result<(), Error> {
        let mut pauses = Pauses::new(S::IS_READ);
        loop {
            let error = match self.round(step, vec![key], Exempt::default()).await.open.pop() {
                Some((_, Setback::Passing(error))) if busy(&error).is_none() && !is_disk_full(&error) => {
                    error
                }
                _ => return Ok(()),
            };
            sleep(pauses.after(std::slice::from_ref(&error)).ok_or(error)?).await;
        }
    }

    /// Sends the step once.
    async fn round<'m, S: Step>(&self, step: &S, mutations: Vec<&'m Mutation>, exempt: Exempt) -> Sent<'m> {
        let (mut parts, mut unsent, mut rest) = (Vec::new(), None, mutations.as_slice());
        // PD is asked no more in this round: it may take long to fail each time.
        if let Err(error) = self.routes.cut(&mut rest, &mut parts).await {
            let (routed, unrouted) = match S::UNLOCKS {
                true => self.by_known_routes(rest),
                false => (Vec::new(), rest.to_vec()),
            };
            parts.extend(routed);
            unsent = Some((unrouted, Setback::Passing(Error::StringError(error.to_string()))));
        }
        let mut sent = self.send(step, parts, exempt).await;
        sent.open.extend(unsent);
        sent
    }

    /// The parts whose routes are known without PD, and all that is in none of them.
    fn by_known_routes<'m>(&self, mut rest: &[&'m Mutation]) -> (Vec<Part<'m>>, Vec<&'m Mutation>) {
        let (mut parts, mut unrouted) = (Vec::new(), Vec::new());
        while let Some(first) = rest.first() {
            match self.routes.known(&first.key) {
                Some(route) => parts.push(Part::take(route, &mut rest)),
                None => unrouted.extend(rest.split_off_first().copied()),
            }
        }
        (parts, unrouted)
    }

    /// Sends the step once for these parts, as they are.
    pub(super) async fn send<'m, S: Step>(&self, step: &S, parts: Vec<Part<'m>>, exempt: Exempt) -> Sent<'m> {
        let bundles = bundled(parts);
        let sends = Vec::from_iter(
            bundles.into_iter().map(|bundle| self.routes.send(step, bundle, exempt, self.lane)),
        );
        let mut answers = stream::iter(sends).buffer_unordered(MESSAGES_AT_ONCE_MAX);
        let (mut records, mut setbacks) = (Vec::new(), Vec::new());
        while let Some((found, open)) = answers.next().await {
            records.extend(found);
            setbacks.extend(open.into_iter().map(setback::<S>));
        }
        Sent { records, open: setbacks }
    }

    async fn resolve_all<'m>(&self, open: Setbacks<'m>, waited: Duration) -> Setbacks<'m> {
        let resolve = |(mutations, setback)| async move { (mutations, self.resolve(setback, waited).await) };
        let resolving = Vec::from_iter(open.into_iter().map(resolve));
        stream::iter(resolving).buffer_unordered(MESSAGES_AT_ONCE_MAX).collect().await
    }

    /// Where nothing but locks is in the way, those go whose transactions are decided; unless they [`are_young`].
    async fn resolve(&self, setback: Setback, waited: Duration) -> Setback {
        let Setback::Passing(Error::ResolveLockError(mut locks)) = setback else { return setback };
        if are_young(&self.client, &locks, waited).await {
            return Setback::Passing(Error::ResolveLockError(locks));
        }
        // They are of one region, where those of a transaction go together. Of a living one `tikv-client` would ask again for each.
        locks.sort_by_key(|lock| lock.lock_version);
        locks.dedup_by_key(|lock| lock.lock_version);
        // Boxed: it is large and rare.
        match Box::pin(self.client.resolve_locks(locks, self.start.clone(), Backoff::no_backoff())).await {
            Ok(alive) if alive.is_empty() => Setback::Cleared,
            Ok(alive) => Setback::Passing(Error::ResolveLockError(alive)),
            Err(error) if busy(&error).is_some() => Setback::Passing(error),
            Err(error) => Setback::Lasting(error),
        }
    }
}

fn setback<S: Step>((mutations, said): Open<'_>) -> (Vec<&Mutation>, Setback) {
    let setback = match said {
        Ok(objections) if objections.iter().all(|objection| objection.locked.is_some()) => {
            let locks = objections.into_iter().filter_map(|objection| objection.locked);
            Setback::Passing(Error::ResolveLockError(locks.collect()))
        }
        Ok(objections) => {
            Setback::Lasting(Error::MultipleKeyErrors(objections.into_iter().map(Error::from).collect()))
        }
        Err(error) if is_entry_too_large(&error) => Setback::Lasting(error),
        Err(error) if is_too_large(&error) && S::IS_READ => Setback::Lasting(error),
        Err(error) if is_disk_full(&error) && !S::WAITS_FOR_SPACE => Setback::Lasting(error),
        Err(error) => Setback::Passing(error),
    };
    (mutations, setback)
}

fn joined(errors: Vec<Error>) -> Error {
    match <[Error; 1]>::try_from(errors) {
        Ok([error]) => error,
        Err(errors) => Error::ExtractedErrors(errors),
    }
}
