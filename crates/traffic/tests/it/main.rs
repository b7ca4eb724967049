//! Real traffic processes, with the test as their root process.

mod node;
mod saved;
mod succession;
