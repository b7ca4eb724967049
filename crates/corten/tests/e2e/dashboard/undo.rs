//! Reverting one change, and bringing back a namespace.
