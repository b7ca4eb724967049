//! Follows the machine's addresses, as long as a Service of the built-in load balancer is served on them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::pin::Pin;

use linux::netlink::{Netlink, RouteWatch};

use crate::Config;
use crate::model::{ServiceKey, machine};

#[derive(Default)]
pub struct MachineAddresses {
    /// The Services that depend on them.
    pub users: BTreeSet<ServiceKey>,
    /// As of the last [`MachineAddresses::refresh`].
    pub current: Vec<IpAddr>,
    /// Each address comes and goes with a local route. `None` while `current` may be outdated.
    watch: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl MachineAddresses {
    /// Reads them if they are in use and may have changed. Returns whether they have.
    pub async fn refresh(&mut self, config: &Config) -> linux::Result<bool> {
        if self.users.is_empty() {
            self.watch = None;
        }
        if self.users.is_empty() || self.watch.is_some() {
            return Ok(false);
        }
        let (watch, netlink) = (RouteWatch::open(true)?, Netlink::connect()?);
        let found = machine::client_facing(config, &netlink.links().await?, &netlink.addresses().await?);
        // Each node that joins adds a route with a gateway, and no address does.
        self.watch =
            Some(Box::pin(async move { watch.changed_except(|route, _| route.gateway.is_some()).await }));
        Ok(std::mem::replace(&mut self.current, found) != self.current)
    }

    /// Waits until a refresh is due.
    pub async fn changed(&mut self) {
        let Some(watch) = &mut self.watch else { return std::future::pending().await };
        watch.await;
        self.watch = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_address_is_noticed_only_while_a_service_needs_it() {
        if !prerequisites::has_root() {
            return;
        }
        let run = async || {
            let (config, mut addresses) = (Config::new("here"), MachineAddresses::default());
            assert!(!addresses.refresh(&config).await.unwrap() && addresses.watch.is_none());
            addresses.users.insert("n/web".into());
            assert!(!addresses.refresh(&config).await.unwrap());

            let netlink = Netlink::connect().unwrap();
            let index = netlink.expect_link("lo").await.unwrap().index;
            netlink.set_up(index).await.unwrap();
            netlink.ensure_address(index, "192.0.2.7/32".parse().unwrap()).await.unwrap();
            addresses.changed().await;
            assert!(addresses.refresh(&config).await.unwrap());
            assert_eq!(addresses.current, [IpAddr::from([192, 0, 2, 7])]);

            addresses.users.clear();
            assert!(!addresses.refresh(&config).await.unwrap() && addresses.watch.is_none());
        };
        linux::netns::Namespace::new().unwrap().run_async(run).unwrap();
    }
}
