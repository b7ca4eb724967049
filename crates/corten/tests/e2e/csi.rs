//! CSI volumes, with a driver of our own.
