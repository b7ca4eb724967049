//! etcd's authentication and authorization: users, roles, and permissions on key ranges.
//!
//! They are stored in the store's settings. [`Rules`] is one state of them, indexed for permission checks,
//! and `manage` changes them. `password` verifies a login, and `tokens` and `jwt` authenticate the later
//! requests.
//!
//! **Invariant.** A request that was authorized under one state of the rules is executed only while that
//! state is current (`Request::Permitted`).

mod jwt;
mod manage;
mod password;
mod rules;
mod service;
mod tokens;

pub use rules::{Identity, Rules, range};
pub use tokens::{TokenConfigError, Tokens};
