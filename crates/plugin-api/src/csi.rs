//! The node side of the Container Storage Interface.
