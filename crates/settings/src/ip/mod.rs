//! IP families and CIDRs.

pub mod dual_stack;
pub mod ranges;
