//! Images for the built-in container runtime: pulls, imports, and root file systems.
