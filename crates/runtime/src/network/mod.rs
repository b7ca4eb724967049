//! Connects pods to the network.
