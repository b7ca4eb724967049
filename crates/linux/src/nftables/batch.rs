//! Changes the elements of sets and maps by netlink, in one transaction.
//!
//! Unlike `nft`, it starts no process and reads nothing back, so its cost follows the change alone.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute,
    SetElementList, SetElementMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use nix::libc::{IPPROTO_SCTP, IPPROTO_TCP, IPPROTO_UDP, MSG_DONTWAIT, NETLINK_NETFILTER};
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::sys::Socket;

use super::{Family, NFNL_SUBSYS_NFTABLES};
use crate::{Error, Result};

/// The list of a message has a length of 16 bits, and an element takes less than 128 bytes.
const ELEMENTS_PER_MESSAGE: usize = 512;
/// Every socket can send this much at once.
const DEFAULT_SEND_BUFFER: usize = 64 << 10;

/// The changes of one set or map, in nft's syntax.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElementChanges<'a> {
    pub set: &'a str,
    /// As in its declaration, such as `ipv4_addr . inet_service`. A map's has ` : ` and the type of its values.
    pub data_type: &'a str,
    /// Keys. They are deleted before the others are added.
    pub deleted: Vec<&'a str>,
    /// Keys with their values, which are empty in a set.
    pub added: Vec<(&'a str, &'a str)>,
}

impl ElementChanges<'_> {
    pub fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.added.is_empty()
    }

    /// The commands for `nft`. `table` is the family and the name.
    pub fn script(&self, table: &str) -> String {
        let added = self.added.iter().map(|(key, value)| match value.is_empty() {
            true => (*key).to_owned(),
            false => format!("{key} : {value}"),
        });
        let lists = [("delete", self.deleted.join(", ")), ("add", Vec::from_iter(added).join(", "))];
        let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
        lists.map(|(verb, list)| format!("{verb} element {table} {} {{ {list} }}\n", self.set)).collect()
    }
}

/// A transaction in the making.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    messages: Vec<u8>,
}

impl Batch {
    /// `None` if a type or a value needs `nft`, as verdicts and ranges do.
    pub fn with_elements(
        mut self,
        family: Family,
        table: &str,
        changes: &ElementChanges<'_>,
    ) -> Option<Batch> {
        let (key_type, value_type) = match changes.data_type.split_once(" : ") {
            Some((key_type, value_type)) => (key_type, Some(value_type)),
            None => (changes.data_type, None),
        };
        let element = |key: &str, value: Option<(&str, &str)>| {
            let mut attributes = vec![SetElementAttribute::Key(encode(key_type, key)?)];
            if let Some((data_type, value)) = value {
                attributes.push(SetElementAttribute::Data(encode(data_type, value)?));
            }
            Some(ListAttribute::Element(attributes))
        };
        let message = |elements| SetElementMessage {
            attributes: vec![
                SetElementList::Table(table.to_owned()),
                SetElementList::Set(changes.set.to_owned()),
                SetElementList::Elements(elements),
            ],
        };
        for keys in changes.deleted.chunks(ELEMENTS_PER_MESSAGE) {
            let elements = keys.iter().map(|key| element(key, None)).collect::<Option<_>>()?;
            self.push(family, 0, NfTablesMessage::DeleteSetElement(message(elements)));
        }
        for pairs in changes.added.chunks(ELEMENTS_PER_MESSAGE) {
            let elements = pairs.iter().map(|(key, value)| element(key, value_type.zip(Some(*value))));
            let elements = elements.collect::<Option<_>>()?;
            self.push(family, NLM_F_CREATE, NfTablesMessage::NewSetElement(message(elements)));
        }
        Some(self)
    }

    /// Replaces one [`version_chain`](super::version_chain) by another. The transaction fails without the `old` one.
    pub fn replace_version(&mut self, family: Family, table: &str, old: &str, new: &str) {
        let chain = |name: &str| ChainMessage {
            attributes: vec![ChainAttribute::Table(table.to_owned()), ChainAttribute::Name(name.to_owned())],
        };
        self.push(family, 0, NfTablesMessage::DeleteChain(chain(old)));
        self.push(family, NLM_F_CREATE, NfTablesMessage::NewChain(chain(new)));
    }

    /// Applies it atomically, in the calling thread's network namespace.
    pub async fn apply(self) -> Result<()> {
        let failed = |error| Error::new("changing the elements of nftables sets", error);
        let limit = |message: ControlMessage| {
            let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFNL_SUBSYS_NFTABLES);
            serialize(0, NetfilterMessage::new(header, message))
        };
        let bytes =
            [limit(ControlMessage::BatchBegin), self.messages, limit(ControlMessage::BatchEnd)].concat();
        let socket = Socket::new(NETLINK_NETFILTER).map_err(failed)?;
        // Closing the socket waits until the kernel has freed what was deleted.
        crate::run_blocking(move || send(&socket, &bytes)).await.map_err(failed)
    }

    fn push(&mut self, family: Family, flags: u16, message: NfTablesMessage) {
        let family = match family {
            Family::Ip => NetfilterProtoFamily::IPv4,
            Family::Ip6 => NetfilterProtoFamily::IPv6,
            Family::Inet => NetfilterProtoFamily::Inet,
        };
        let header = NetfilterHeader::new(family, 0, 0);
        self.messages.extend(serialize(flags, NetfilterMessage::new(header, message)));
    }
}

fn serialize(flags: u16, message: NetfilterMessage) -> Vec<u8> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | flags;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    bytes
}

/// The kernel handles a batch within the call that sends it, and replies only with errors.
fn send(socket: &Socket, bytes: &[u8]) -> io::Result<()> {
    if bytes.len() > DEFAULT_SEND_BUFFER {
        // The first is refused in a user namespace.
        setsockopt(socket, sockopt::SndBufForce, &bytes.len())
            .or_else(|_| setsockopt(socket, sockopt::SndBuf, &bytes.len()))?;
    }
    socket.send(bytes, 0)?;
    // An error quotes its message.
    let mut reply = vec![0; bytes.len() + 64];
    let length = match socket.recv(&mut reply, MSG_DONTWAIT) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
        length => length?,
    };
    match NetlinkMessage::<NetfilterMessage>::deserialize(&reply[..length]).map(|message| message.payload) {
        Ok(NetlinkPayload::Error(error)) => Err(error.to_io()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the kernel's reply is not understood")),
    }
}

/// The fields of a concatenation are each padded to a register of four bytes.
fn encode(data_type: &str, text: &str) -> Option<DataAttribute> {
    let (mut bytes, mut fields) = (Vec::new(), text.split(" . "));
    for field_type in data_type.split(" . ") {
        let field = fields.next()?;
        match field_type {
            "ipv4_addr" | "ipv6_addr" | "ip daddr" | "ip6 daddr" => match field.parse().ok()? {
                IpAddr::V4(address) => bytes.extend(address.octets()),
                IpAddr::V6(address) => bytes.extend(address.octets()),
            },
            "inet_proto" | "meta l4proto" => bytes.push(match field {
                "tcp" => IPPROTO_TCP as u8,
                "udp" => IPPROTO_UDP as u8,
                "sctp" => IPPROTO_SCTP as u8,
                number => number.parse().ok()?,
            }),
            "inet_service" | "th dport" => bytes.extend(field.parse::<u16>().ok()?.to_be_bytes()),
            _ if field_type.starts_with("numgen ") => bytes.extend(field.parse::<u32>().ok()?.to_ne_bytes()),
            _ => return None,
        }
        if data_type.contains(" . ") {
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
    }
    fields.next().is_none().then_some(DataAttribute::Value(bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::nftables::{apply, generation, list_table};

    const TYPE: &str = "ipv6_addr . inet_proto . inet_service : ipv4_addr . inet_service";

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_key_is_encoded_only_with_the_fields_of_its_type(address: IpAddr, port: u16, other in ".{0,9}") {
            let length = |text: String| match encode("ipv4_addr . inet_proto . inet_service", &text) {
                Some(DataAttribute::Value(bytes)) => Some(bytes.len()),
                _ => None,
            };
            let expect = if address.is_ipv4() { 12 } else { 24 };
            prop_assert_eq!(length(format!("{address} . udp . {port}")), Some(expect));
            prop_assert_eq!(length(format!("{address} . udp")), None);
            prop_assert_eq!(length(format!("{address} . udp . {port} . {other}")), None);
            prop_assert_eq!(length(format!("{address}/{other} . udp . {port}")), None);
        }
    }

    #[test]
    fn it_does_what_nft_does_and_all_or_nothing() {
        if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
            return;
        }
        let keys = Vec::from_iter((1..=1500).map(|port| format!("fd00::1 . sctp . {port}")));
        let added = Vec::from_iter(keys.iter().map(|key| (key.as_str(), "192.0.2.1 . 8080")));
        let fill = ElementChanges { set: "m", data_type: TYPE, deleted: Vec::new(), added };
        let change = ElementChanges {
            deleted: vec![&keys[0], &keys[1]],
            added: vec![(&keys[1], "192.0.2.2 . 1")],
            ..fill
        };
        let batch = |changes, old, new| {
            let mut batch = Batch::default().with_elements(Family::Inet, "t", changes).unwrap();
            batch.replace_version(Family::Inet, "t", old, new);
            batch
        };
        let listing = async || list_table(Family::Inet, "t").await.unwrap().unwrap();
        let run = async || {
            apply(&format!("table inet t {{ chain a {{}}; map m {{ type {TYPE}; }}; }}")).await.unwrap();
            batch(&fill, "a", "b").apply().await.unwrap();
            assert_eq!(listing().await.sets["m"], keys.iter().cloned().collect());

            let before = generation().unwrap();
            let error = batch(&change, "a", "c").apply().await.unwrap_err();
            assert_eq!((error.kind(), generation().unwrap()), (io::ErrorKind::NotFound, before));
            batch(&change, "b", "c").apply().await.unwrap();
            let after = listing().await;
            assert_eq!(
                (after.sets["m"].len(), Vec::from_iter(after.chains.into_keys())),
                (1499, vec!["c".into()])
            );
            // Adding a key again is refused unless it has the same value.
            let again = ElementChanges { deleted: Vec::new(), ..change.clone() };
            apply(&again.script("inet t")).await.unwrap();
            apply(&fill.script("inet t")).await.unwrap_err();
        };
        crate::netns::Namespace::new().unwrap().run_async(run).unwrap();
    }
}
