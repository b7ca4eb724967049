//! The pure logic of custom resources: CRD validation and status, and the pruning, defaulting and validation
//! of their objects. The counterpart of `k8s.io/apiextensions-apiserver`. Start at [`structural`]; CEL rules
//! are in [`expressions`].
//!
//! This crate does no storage or serving.

pub mod definition;
pub mod expressions;
pub mod status;
pub mod structural;

#[cfg(test)]
mod adversarial_tests;
