//! Drains and Helm releases.
