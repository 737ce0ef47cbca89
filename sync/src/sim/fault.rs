//! Kinds of simulated faults.

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    Break,
    Partition,
    RegionPartition,
    Crash,
    HubFailure,
    Outage,
    Return,
    Image,
    Rollback,
    Copy,
    Cut,
    Fill,
    Rot,
}
