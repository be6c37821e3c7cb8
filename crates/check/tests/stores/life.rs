//! What may happen to a store, drawn from a seed.

use std::sync::Arc;

use base::{Random, SeededRandom};
use engine::MemoryEngine;
use layout::system::Alarm;
use model::{LeaseId, Revision};

use crate::common::{Machine, delete_op, put_op};

/// A store that is written, restarted and compacted at random.
pub struct Life {
    pub machine: Machine,
    random: SeededRandom,
    leases: Vec<LeaseId>,
}

impl Life {
    /// A new store; with every second seed one of several partitions.
    pub async fn begin(seed: u64) -> Life {
        let splits: &[&str] = if seed.is_multiple_of(2) { &[] } else { &["k3", "k4", "z"] };
        let machine = Machine::founded(Arc::new(MemoryEngine::new()), splits).await;
        Life { machine, random: SeededRandom::new(seed), leases: vec![LeaseId::NONE] }
    }

    fn below(&self, bound: u64) -> u64 {
        self.random.next_u64() % bound
    }

    /// One more thing happens.
    pub async fn step(mut self, step: i64) -> Life {
        let name = |number: u64| format!("k{}", number % 9);
        let machine = &self.machine;
        match self.below(20) {
            // Under an alarm nothing is put.
            0..10 | 13..15 | 19 if machine.store.system.is_raised(Alarm::NoSpace) => {
                machine.store.system.clear(Alarm::NoSpace).await.unwrap();
            }
            0..10 => {
                let lease = self.leases[self.below(self.leases.len() as u64) as usize];
                machine.put(&name(self.below(9)), &step.to_string(), lease).await;
            }
            10..13 => machine.delete(&name(self.below(9))).await,
            13..15 => {
                let first = self.below(9);
                machine
                    .txn(vec![delete_op(&name(first)), put_op(&name(first + 1), "x", LeaseId::NONE)])
                    .await;
            }
            15 => self.leases.push(machine.grant(step + 1).await),
            16 if self.leases.len() > 1 => {
                let lease = self.leases.pop().unwrap();
                machine.store.system.begin_revoke(lease).await.unwrap();
                if self.below(4) > 0 {
                    machine.store.keys.delete_attached(lease, 1000).await.unwrap();
                    machine.store.system.finish_revoke(lease).await.unwrap();
                }
            }
            17 => self.machine = self.machine.restart().await,
            18 => {
                let back = self.below(5) as i64;
                let revision = Revision::new((machine.store.keys.revision().get() - back).max(1));
                if machine.store.system.compacted().is_none_or(|compacted| compacted < revision) {
                    machine.compact(revision).await;
                }
            }
            _ => machine.store.system.raise(Alarm::NoSpace).await.unwrap(),
        }
        self
    }
}
