//! The client of the history that a Corten API server keeps: revisions, diffs and undo.
