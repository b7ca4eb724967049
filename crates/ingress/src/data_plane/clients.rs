//! Shares the limits among clients: that on connections through [`shedding`], and that on requests.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use shedding::Pool;
pub use shedding::{Usage, client_key};

pub struct Clients {
    pub connections: Pool,
}

/// A connection's share of the limits.
pub struct Admission {
    pub usage: Arc<Usage>,
    place: shedding::Admission,
    limit: usize,
}

impl Clients {
    pub fn new(limit: usize) -> Clients {
        Clients { connections: Pool::new(limit) }
    }

    /// `None` if the connection is refused.
    pub async fn admit(&self, address: IpAddr) -> Option<Admission> {
        let place = self.connections.admit(address).await?;
        Some(Admission { usage: place.usage.clone(), place, limit: self.connections.capacity() })
    }
}

impl Admission {
    /// Counts the connection for the client that a balancer has named. It must not have had a request.
    pub fn move_to(&mut self, address: IpAddr) {
        self.place.move_to(address);
    }

    /// Returns whether the client may have another request in progress. With HTTP/2, a few connections could
    /// take all, so an eighth of the limit is left to other clients.
    pub fn begin_request(&self) -> bool {
        self.usage.activity.touch();
        self.usage.begin_request();
        self.place.client_requests().fetch_add(1, Relaxed) < self.limit - self.limit / 8
    }

    /// Returns whether it was the connection's last.
    pub fn end_request(&self) -> bool {
        self.place.client_requests().fetch_sub(1, Relaxed);
        self.usage.end_request()
    }
}
