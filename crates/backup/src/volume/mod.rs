//! The files of one volume on this machine.
//!
//! **Invariant.** Nothing outside the volume's directory is read or written, although a pod can replace any name in
//! it at any time. Each name is resolved in a directory that is held open, without following a link or opening a
//! device.

pub mod copy;
pub mod cursor;
pub mod destination;
pub mod entry;
pub mod file_list;
pub mod scan;
pub mod source;
