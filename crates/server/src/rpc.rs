//! The services, one file each: those of etcd's API, and what operators ask beside it.

pub(crate) mod answer;
pub(crate) mod auth;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod defragment;
pub(crate) mod hash;
pub(crate) mod kv;
pub(crate) mod lease;
mod long_range;
pub(crate) mod maintenance;
pub(crate) mod partitions;
pub(crate) mod range_stream;
pub(crate) mod snapshot;
