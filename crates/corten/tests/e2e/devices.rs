//! Device plugins and DRA drivers of our own.
