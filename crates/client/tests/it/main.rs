//! Integration tests of the client: a scripted transport where the order of events matters, and real HTTP and
//! TLS on loopback for the transport.

mod elections;
mod frames;
mod http;
mod informers;
mod plugins;
mod script;
mod windows;
