//! Sign-in for a team, and proxies in front.
