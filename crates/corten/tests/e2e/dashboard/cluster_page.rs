//! The Cluster page.
