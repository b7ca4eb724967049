//! The last day's CPU, memory, restarts, volume use and Ingress requests, in a bounded size. The API server feeds and
//! serves it; this crate has no clock and no network.
//!
//! ```text
//! kubelets ─ Summary ─▶ Sampler ─ Round ─▶ Recording ─┬─▶ Chart, Trend
//!                                                     └◀▶ Files
//! ```
//!
//! **Invariants.**
//! - A time in which nothing was measured has no point. It is never a zero.
//! - A series belongs to one object, not to a name, and ends with it. So each workload and namespace has its own sums,
//!   which outlive its pods.
//! - Nothing is synced. A crash, a damaged file or a full disk costs only figures.

mod chart;
mod files;
pub mod format;
mod key;
pub mod point;
mod recording;
mod sampler;
mod series;
mod summary;
#[cfg(test)]
mod tests;
mod trend;

pub use chart::{Chart, Grid, Lines};
pub use files::{Error, Files, Origin};
pub use key::{Key, Kind};
pub use point::Point;
pub use recording::Recording;
pub use sampler::{ContainerFacts, PodFacts, Round, Sampler};
pub use series::Series;
pub use summary::{SUMMARY_PATH, Summary};
pub use trend::Trend;
