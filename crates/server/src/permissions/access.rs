use std::sync::Arc;

use bytes::Bytes;
use model::{DeleteOp, Key, KeyRange, LeaseId, Op, PutLease, PutOp, Txn};
use partition::UserKeys;
use tonic::Status;

use super::rules::Rights;
use crate::error::EtcdError;

/// What one client may do. Everything else is refused with `etcdserver: permission denied`, before anything happens.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    /// Everything: there are no permissions.
    Everything,
    /// As an entry says.
    Rights(Arc<Rights>),
    /// Nothing: there is no entry.
    Nothing,
}

impl Access {
    /// Whether it is what another was when it was asked for: no file was read in between. Of [`Access::Nothing`] nobody knows:
    /// there may have been an entry meanwhile.
    pub(crate) fn is_the_same_as(&self, other: &Access) -> bool {
        match (self, other) {
            (Access::Everything, Access::Everything) => true,
            (Access::Rights(one), Access::Rights(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    fn denied() -> Result<(), Status> {
        Err(EtcdError::PermissionDenied.into())
    }

    fn if_so(is_allowed: bool) -> Result<(), Status> {
        if is_allowed { Ok(()) } else { Access::denied() }
    }

    /// A read, a watch, or a condition.
    pub(crate) fn read(&self, range: &KeyRange) -> Result<(), Status> {
        match self {
            Access::Everything => Ok(()),
            Access::Rights(rights) => Access::if_so(rights.read.hold(range)),
            Access::Nothing => Access::denied(),
        }
    }

    fn write(&self, range: &KeyRange) -> Result<(), Status> {
        match self {
            Access::Everything => Ok(()),
            Access::Rights(rights) => Access::if_so(rights.write.hold(range)),
            Access::Nothing => Access::denied(),
        }
    }

    /// Compaction and maintenance.
    pub(crate) fn administer(&self) -> Result<(), Status> {
        match self {
            Access::Everything => Ok(()),
            Access::Rights(rights) => Access::if_so(rights.admin),
            Access::Nothing => Access::denied(),
        }
    }

    /// What any client may do that has an entry: asking for the state of the server.
    pub(crate) fn ask(&self) -> Result<(), Status> {
        Access::if_so(!matches!(self, Access::Nothing))
    }

    /// A new lease: whoever may write something.
    pub(crate) fn grant(&self) -> Result<(), Status> {
        match self {
            Access::Everything => Ok(()),
            Access::Rights(rights) => Access::if_so(rights.admin || !rights.write.are_none()),
            Access::Nothing => Access::denied(),
        }
    }

    /// Revoking or renewing a lease, or hanging a key on it: whoever may write all keys that hang on it already.
    pub(crate) fn write_lease(&self, lease: LeaseId, keys: &UserKeys) -> Result<(), Status> {
        match self {
            Access::Rights(rights) if !rights.admin => {
                self.grant()?;
                Access::if_so(rights.write.hold_all(|range| keys.first_attached(lease, range)))
            }
            other => other.grant(),
        }
    }

    /// Asking about a lease: whoever may read all keys that hang on it.
    pub(crate) fn read_lease(&self, lease: LeaseId, keys: &UserKeys) -> Result<(), Status> {
        match self {
            Access::Rights(rights) if !rights.admin => {
                Access::if_so(rights.read.hold_all(|range| keys.first_attached(lease, range)))
            }
            other => other.ask(),
        }
    }

    /// Being told these keys of a lease, which are in order.
    pub(crate) fn read_attached(&self, keys: &[Bytes]) -> Result<(), Status> {
        match self {
            Access::Rights(rights) if !rights.admin => Access::if_so(rights.read.hold_all(|range| {
                let first = keys.get(keys.partition_point(|key| key < range.start()))?;
                Key::new(first.clone()).ok()
            })),
            other => other.ask(),
        }
    }

    /// A transaction: all its conditions, and all operations of both branches, however deep.
    pub(crate) fn run(&self, txn: &Txn, keys: &UserKeys) -> Result<(), Status> {
        if let Access::Everything = self {
            return Ok(());
        }
        // One without anything in it still has to be somebody's.
        self.ask()?;
        for compare in &txn.compares {
            self.read(&compare.range)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(range) => self.read(&range.range)?,
                Op::Put(put) => self.put(put, keys)?,
                Op::Delete(delete) => self.delete(delete)?,
                Op::Txn(nested) => self.run(nested, keys)?,
            }
        }
        Ok(())
    }

    fn put(&self, put: &PutOp, keys: &UserKeys) -> Result<(), Status> {
        let range = KeyRange::single(&put.key);
        self.write(&range)?;
        if put.return_previous {
            self.read(&range)?;
        }
        match put.lease {
            PutLease::Set(lease) if !lease.is_none() => self.write_lease(lease, keys),
            PutLease::Set(_) | PutLease::Keep => Ok(()),
        }
    }

    fn delete(&self, delete: &DeleteOp) -> Result<(), Status> {
        self.write(&delete.range)?;
        if delete.return_previous { self.read(&delete.range) } else { Ok(()) }
    }
}
