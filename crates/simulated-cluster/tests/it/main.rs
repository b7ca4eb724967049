//! Integration tests of the library, with clients that connect over HTTPS.

mod certificates;
mod clock;
mod fixture;
mod gangs;
mod migrations;
mod nodes;
mod pods;
mod snapshots;
