//! Replays the corpus and the generated hostile inputs through every target. None may panic, use more than 64
//! MiB, or hang (nextest's timeout).

mod replay;
