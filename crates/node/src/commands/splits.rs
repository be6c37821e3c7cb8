//! The partitions of a store that a command founds.

use std::ffi::OsString;

use clap::Args;
use layout::map::PartitionMap;

use crate::config::{Problems, default_partitions, read_partitions};

const VARIABLE: &str = "ORLOP_INITIAL_PARTITION_SPLITS";

/// Where the keys of a new store are split.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub(super) struct SplitArguments {
    /// The first keys of the new store's partitions, ascending; kubernetes; or none, for a single partition
    /// [default: kubernetes with --engine tikv, else none; variable: ORLOP_INITIAL_PARTITION_SPLITS]
    #[arg(long, value_name = "KEYS", value_parser = chosen)]
    initial_partition_splits: Option<PartitionMap>,
}

fn chosen(value: &str) -> Result<PartitionMap, String> {
    read_partitions(value)?.ok_or_else(|| "expected keys, `kubernetes` or `none`".to_owned())
}

impl SplitArguments {
    /// Takes them from the environment, where they were left out and it has them.
    pub(super) fn complete(&mut self, variables: &[(OsString, OsString)], problems: &mut Problems) {
        if let (None, Some(value)) = (&self.initial_partition_splits, super::variable(variables, VARIABLE)) {
            match read_partitions(&value.to_string_lossy()) {
                Ok(partitions) => self.initial_partition_splits = partitions,
                Err(reason) => problems.add(format_args!("{VARIABLE}: {reason}")),
            }
        }
    }

    /// Those that a server would found the store with.
    pub(super) fn partitions(&self, is_on_tikv: bool) -> PartitionMap {
        self.initial_partition_splits.clone().unwrap_or_else(|| default_partitions(is_on_tikv))
    }
}
