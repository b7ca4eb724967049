//! Decides which node may have which name and addresses in its certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::certificates::v1::CertificateSigningRequest;
use ipnet::IpNet;
use kinds::certificates::signers::{KUBELET_CLIENT, ParsedCsr, SERVING, rejection_reason};
use serde::{Deserialize, Serialize};
use settings::join_token::{K3S_GROUP, KUBEADM_GROUP, NODE_GROUP, key_hash};

/// For this long after a join, the node chooses its addresses, and holds its name without a Node.
pub const JOIN_SECONDS: i64 = 600;
const MAX_ADDRESSES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Origin {
    Server,
    /// An administrator has granted its name and addresses. Only stored claims have this origin.
    Invitation,
    Token,
}

/// What one machine owns besides its node name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub origin: Origin,
    /// The time of the last join or invitation, in Unix seconds.
    pub since: i64,
    /// Its Node has existed. If that is gone, the name and addresses are free.
    pub registered: bool,
    /// The hash of the key with which it has joined by token.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// It has joined with kubeadm's token, and so has no proxy of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kubeadm: bool,
    /// A server's DNS names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

impl Claim {
    pub fn new(origin: Origin, since: i64) -> Claim {
        Claim {
            origin,
            since,
            registered: false,
            key: String::new(),
            kubeadm: false,
            names: vec![],
            addresses: vec![],
        }
    }

    fn is_joining(&self, now: i64) -> bool {
        (now - self.since).abs() < JOIN_SECONDS
    }
}

/// By node name. A decision needs only those of its node, of its addresses and of the servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims(pub BTreeMap<String, Claim>);

/// The state of the cluster, as far as it concerns the claims and the requests at hand.
#[derive(Default)]
pub struct Observed {
    pub now: i64,
    pub this_server: String,
    pub cluster_domain: String,
    /// The Nodes, with the addresses that they report.
    pub nodes: BTreeMap<String, Vec<IpAddr>>,
    /// The Nodes whose kubelets have stopped reporting. DHCP may have given their addresses to other machines.
    pub silent_nodes: BTreeSet<String>,
    /// The endpoints of the `kubernetes` Service.
    pub servers: Vec<IpAddr>,
    /// The external and load balancer IPs of Services, except those that are nodes' addresses.
    pub services: Vec<IpAddr>,
    /// The CIDRs of pods and Services.
    pub cidrs: Vec<IpNet>,
}

impl Observed {
    pub fn is_in_force(&self, name: &str, claim: &Claim) -> bool {
        name == self.this_server
            || self.nodes.contains_key(name)
            || (!claim.registered && claim.is_joining(self.now))
    }

    fn reports(&self, node: &str, address: IpAddr) -> bool {
        self.nodes.get(node).is_some_and(|all| all.contains(&address))
    }

    /// Whether a worker has moved away from an address, or is off.
    fn has_left(&self, node: &str, address: IpAddr) -> bool {
        self.silent_nodes.contains(node)
            || self.nodes.get(node).is_some_and(|all| !all.is_empty() && !all.contains(&address))
    }
}

/// A pending CSR that this approver is responsible for.
#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    /// A token asks for a node's client certificate.
    Join { node: String, key: String, is_kubeadm_token: bool },
    /// A node asks for its serving certificate.
    Serving { node: String, names: Vec<String>, addresses: Vec<IpAddr> },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    Approve,
    Deny(String),
    /// An administrator or another approver may still approve it.
    Leave(String),
}

impl Request {
    pub fn node(&self) -> &str {
        let (Request::Join { node, .. } | Request::Serving { node, .. }) = self;
        node
    }

    /// Those to look up. A request with too many is refused without that.
    pub fn addresses(&self) -> &[IpAddr] {
        match self {
            Request::Serving { addresses, .. } if addresses.len() <= MAX_ADDRESSES => addresses,
            _ => &[],
        }
    }

    /// Parses the CSR as the signer does.
    pub fn pending(csr: &CertificateSigningRequest) -> Option<Request> {
        let spec = &csr.spec;
        let mut conditions = csr.status.iter().flat_map(|status| status.conditions.iter().flatten());
        if conditions.any(|condition| ["Approved", "Denied", "Failed"].contains(&&*condition.type_)) {
            return None;
        }
        let is_in = |group: &str| spec.groups.iter().flatten().any(|own| own == group);
        let is_corten = is_in(NODE_GROUP) || is_in(K3S_GROUP);
        let is_join = spec.signer_name == KUBELET_CLIENT && (is_corten || is_in(KUBEADM_GROUP));
        let is_serving = spec.signer_name == SERVING && is_in("system:nodes");
        let parsed = (is_join || is_serving).then(|| ParsedCsr::parse(&spec.request.0))?.ok()?;
        if rejection_reason(&spec.signer_name, &parsed, spec.usages.as_deref().unwrap_or_default()).is_some()
        {
            return None;
        }
        let node = parsed.common_name().strip_prefix("system:node:")?.to_owned();
        if is_join {
            let key = key_hash(&parsed.public_key);
            return Some(Request::Join { node, key, is_kubeadm_token: !is_corten });
        }
        let addresses = parsed.addresses.iter().map(|bytes| address(bytes)).collect::<Option<_>>()?;
        (spec.username.as_deref() == Some(parsed.common_name())).then(|| Request::Serving {
            node,
            names: parsed.dns_names.clone(),
            addresses,
        })
    }
}

/// Why a name or an address is not given to a node.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("{0:?} cannot be a node's name; choose one with --node-name")]
    InvalidName(String),
    #[error(
        "the name {0} belongs to a registered node, whose key this machine does not have; choose another with \
         --node-name, or, if this machine replaces that one, run corten node remove {0} on a server"
    )]
    NameRegistered(String),
    #[error(
        "another machine is joining as {0}; choose another name with --node-name, or try again in {minutes} minutes",
        minutes = JOIN_SECONDS / 60
    )]
    NameJoining(String),
    #[error("the name {0} belongs to a server or a Service; choose another with --node-name")]
    NameReserved(String),
    #[error("{name:?} is not the name of node {node}")]
    ForeignName { name: String, node: String },
    #[error("a node may have at most {MAX_ADDRESSES} addresses")]
    TooManyAddresses,
    #[error("the Node {node} does not have the address {address}")]
    AddressNotReported { address: IpAddr, node: String },
    #[error("{address} is {owner}; choose another address with --node-ip")]
    AddressTaken { address: IpAddr, owner: String },
}

/// Go's TLS accepts an IPv4-mapped IPv6 address in a certificate for the IPv4 address.
fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_canonical())
}

fn matches_name(pattern: &str, name: &str) -> bool {
    let parent = name.split_once('.').map(|(_, parent)| parent);
    pattern == name || pattern.strip_prefix("*.").is_some_and(|domain| parent == Some(domain))
}

impl Claims {
    pub fn set_server(&mut self, name: &str, new: Claim) {
        let is_same = |old: &Claim| {
            (old.origin, &old.names, &old.addresses) == (new.origin, &new.names, &new.addresses)
        };
        if !self.0.get(name).is_some_and(is_same) {
            self.0.insert(name.to_owned(), new);
        }
    }

    pub fn mark_registered(&mut self, has_node: impl Fn(&str) -> bool) {
        for (name, claim) in &mut self.0 {
            claim.registered |= has_node(name);
        }
    }

    /// Decides on a request, and records what an approval gives away.
    pub fn decide(&mut self, request: &Request, observed: &Observed) -> Decision {
        match request {
            Request::Join { node, key, is_kubeadm_token } => {
                match self.join(node, key, *is_kubeadm_token, observed) {
                    Ok(()) => Decision::Approve,
                    // The user may have bound kubeadm's group to upstream's approver.
                    Err(why) if *is_kubeadm_token => Decision::Leave(why.to_string()),
                    Err(why) => Decision::Deny(why.to_string()),
                }
            }
            Request::Serving { node, names, addresses } => self.serve(node, names, addresses, observed),
        }
    }

    fn in_force<'a>(&'a self, observed: &'a Observed) -> impl Iterator<Item = (&'a String, &'a Claim)> {
        self.0.iter().filter(|(name, claim)| observed.is_in_force(name, claim))
    }

    fn join(&mut self, node: &str, key: &str, kubeadm: bool, observed: &Observed) -> Result<(), Refusal> {
        if !apimachinery::names::is_dns1123_subdomain(node).is_empty() {
            return Err(Refusal::InvalidName(node.to_owned()));
        }
        self.check_name(node, observed)?;
        let (old, has_node) = (self.0.get(node), observed.nodes.contains_key(node));
        let own = old.filter(|claim| claim.key == key);
        if own.is_none() && has_node {
            return Err(Refusal::NameRegistered(node.to_owned()));
        }
        if own.is_none() && old.is_some_and(|claim| observed.is_in_force(node, claim)) {
            return Err(Refusal::NameJoining(node.to_owned()));
        }
        let addresses = own.map(|claim| claim.addresses.clone()).unwrap_or_default();
        let claim = Claim {
            key: key.to_owned(),
            kubeadm,
            addresses,
            registered: has_node,
            ..Claim::new(Origin::Token, observed.now)
        };
        self.0.insert(node.to_owned(), claim);
        Ok(())
    }

    fn serve(&mut self, node: &str, names: &[String], addresses: &[IpAddr], observed: &Observed) -> Decision {
        // A node has no claim after a restore from an older snapshot. Its first addresses then stay its own.
        let claim = self.0.get(node).cloned().unwrap_or_else(|| Claim::new(Origin::Token, 0));
        if claim.origin == Origin::Server {
            return Decision::Leave(format!("{node} is a server, and issues its own certificates"));
        }
        let may_choose =
            claim.origin == Origin::Token && (claim.is_joining(observed.now) || claim.addresses.is_empty());
        let is_own = |address: &IpAddr| claim.addresses.contains(address);
        let check = || {
            if let Some(name) = names.iter().find(|name| *name != node) {
                return Err(Refusal::ForeignName { name: name.clone(), node: node.to_owned() });
            }
            if addresses.len() > MAX_ADDRESSES {
                return Err(Refusal::TooManyAddresses);
            }
            if claim.origin == Origin::Invitation && addresses.iter().all(is_own) {
                return Ok(());
            }
            self.check_name(node, observed)?;
            for address in addresses {
                if !is_own(address) && !may_choose && !observed.reports(node, *address) {
                    return Err(Refusal::AddressNotReported { address: *address, node: node.to_owned() });
                }
                if let Some(owner) = self.owner(*address, node, is_own(address), observed) {
                    return Err(Refusal::AddressTaken { address: *address, owner });
                }
            }
            Ok(())
        };
        // A node that runs waits for its address to become free; a denial would make it back off.
        let runs = !addresses.is_empty() && addresses.iter().all(|address| observed.reports(node, *address));
        match check() {
            Err(why) if may_choose && claim.is_joining(observed.now) && !runs => {
                Decision::Deny(why.to_string())
            }
            Err(why) => Decision::Leave(why.to_string()),
            Ok(()) if (may_choose && !addresses.is_empty()) || !addresses.iter().all(is_own) => {
                // Only a lapsed claim, or that of a node which has left them, can still have them.
                self.0.values_mut().for_each(|other| other.addresses.retain(|own| !addresses.contains(own)));
                self.0.insert(node.to_owned(), Claim { addresses: addresses.to_vec(), ..claim });
                Decision::Approve
            }
            Ok(()) => Decision::Approve,
        }
    }

    /// A node's name is a DNS name in its serving certificate.
    fn check_name(&self, node: &str, observed: &Observed) -> Result<(), Refusal> {
        let mut of_servers = self.in_force(observed).flat_map(|(_, claim)| &claim.names);
        let is_service =
            node.ends_with(".svc") || node.ends_with(&format!(".svc.{}", observed.cluster_domain));
        if is_service || of_servers.any(|pattern| matches_name(pattern, node)) {
            return Err(Refusal::NameReserved(node.to_owned()));
        }
        Ok(())
    }

    /// Describes what else has this address. Nodes and Services can name any address in their own objects, so
    /// those do not count against one that the node has claimed before.
    fn owner(&self, address: IpAddr, node: &str, is_claimed: bool, observed: &Observed) -> Option<String> {
        if address.is_loopback() || address.is_unspecified() || address.is_multicast() {
            return Some("not an address that other machines can reach".to_owned());
        }
        let mut others = self.in_force(observed).filter(|(name, claim)| {
            *name != node && (claim.origin == Origin::Server || !observed.has_left(name, address))
        });
        let claimed = others.find(|(_, claim)| claim.addresses.contains(&address));
        if observed.servers.contains(&address)
            || claimed.is_some_and(|(_, claim)| claim.origin == Origin::Server)
        {
            return Some("an address of the API server".to_owned());
        }
        if let Some(cidr) = observed.cidrs.iter().find(|cidr| cidr.contains(&address)) {
            return Some(format!("in {cidr}, which is for pods or Services"));
        }
        let reported = observed.nodes.iter().find(|(name, all)| {
            !is_claimed && *name != node && all.contains(&address) && !observed.has_left(name, address)
        });
        if let Some(name) = claimed.map(|(name, _)| name).or(reported.map(|(name, _)| name)) {
            return Some(format!("the address of node {name}"));
        }
        (!is_claimed && observed.services.contains(&address)).then(|| "the address of a Service".to_owned())
    }
}
