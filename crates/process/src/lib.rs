//! What every process needs, whichever program it runs: the real clock ([`world`]), [`logging`], the tokio runtime
//! ([`executor`]), how it was started ([`environment`]), and the user's [`text`] files.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod environment;
pub mod executor;
pub mod logging;
pub mod text;
pub mod world;
