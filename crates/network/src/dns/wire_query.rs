//! Reads an ordinary query in the wire format (RFC 1035, section 4.1), without allocating.

pub const HEADER_LENGTH: usize = 12;
/// The largest datagram that we send, and the EDNS size that we advertise. It fits every path without
/// fragmentation.
pub const MAX_UDP: u16 = 1232;
/// Without EDNS (RFC 1035).
const MIN_UDP: u16 = 512;
const MAX_LABEL_LENGTH: u8 = 63;
const MAX_NAME_LENGTH: usize = 255;

/// In the header's third byte: the response bit and the opcode, and RD.
const NOT_A_QUERY: u8 = 0xf8;
const RECURSION_DESIRED: u8 = 0x01;
/// In its fourth: AD and CD.
const DNSSEC_FLAGS: u8 = 0x30;
/// In the first byte of an OPT record's flags.
const DNSSEC_OK: u8 = 0x80;
const TYPE_OPT: u8 = 41;

/// The size of the largest datagram for a client that has advertised this EDNS size.
pub fn udp_limit(advertised: Option<u16>) -> usize {
    advertised.map_or(MIN_UDP, |size| size.clamp(MIN_UDP, MAX_UDP)).into()
}

/// A query with one uncompressed question, and no record but that of EDNS version 0.
#[derive(Debug)]
pub struct WireQuery<'a> {
    pub id: [u8; 2],
    flags: [u8; 2],
    /// As the client has spelled it.
    pub name: &'a [u8],
    type_and_class: [u8; 4],
    /// The advertised size, and the DO bit in its place.
    edns: Option<(u16, u8)>,
}

impl<'a> WireQuery<'a> {
    /// `None` for any other message, which may still be valid.
    pub fn parse(bytes: &'a [u8]) -> Option<WireQuery<'a>> {
        let (header, body) = bytes.split_first_chunk::<HEADER_LENGTH>()?;
        let [id0, id1, flags0, flags1, 0, 1, 0, 0, 0, 0, 0, additionals] = *header else { return None };
        let (name, rest) = body.split_at_checked(name_length(body)?)?;
        let (type_and_class, rest) = rest.split_first_chunk::<4>()?;
        let edns = match (additionals, rest) {
            (0, []) => None,
            (1, &[0, 0, TYPE_OPT, size0, size1, _, 0, flags, _, length0, length1, ref options @ ..])
                if options.len() == usize::from(u16::from_be_bytes([length0, length1])) =>
            {
                Some((u16::from_be_bytes([size0, size1]), flags & DNSSEC_OK))
            }
            _ => return None,
        };
        (flags0 & NOT_A_QUERY == 0).then_some(WireQuery {
            id: [id0, id1],
            flags: [flags0 & RECURSION_DESIRED, flags1 & DNSSEC_FLAGS],
            name,
            type_and_class: *type_and_class,
            edns,
        })
    }

    pub fn record_type(&self) -> u16 {
        u16::from_be_bytes([self.type_and_class[0], self.type_and_class[1]])
    }

    /// Whether it has the DO bit.
    pub fn wants_dnssec(&self) -> bool {
        self.edns.is_some_and(|(_, dnssec_ok)| dnssec_ok != 0)
    }

    pub fn udp_limit(&self) -> usize {
        udp_limit(self.edns.map(|(size, _)| size))
    }

    /// Writes the same query without what is particular to a client: its ID, the case of the name, and its EDNS
    /// size and options. This is what upstream servers get, and so it is the key of their response in the cache.
    pub fn write_canonical(&self, out: &mut Vec<u8>) {
        let [flags0, flags1] = self.flags;
        out.clear();
        out.extend([0, 0, flags0, flags1, 0, 1, 0, 0, 0, 0, 0, u8::from(self.edns.is_some())]);
        // The labels' lengths are below the letters.
        out.extend(self.name.iter().map(u8::to_ascii_lowercase));
        out.extend(self.type_and_class);
        if let Some((_, dnssec_ok)) = self.edns {
            let [size0, size1] = MAX_UDP.to_be_bytes();
            out.extend([0, 0, TYPE_OPT, size0, size1, 0, 0, dnssec_ok, 0, 0, 0]);
        }
    }
}

/// The length of the name with which `bytes` begin, unless it is compressed or invalid.
fn name_length(bytes: &[u8]) -> Option<usize> {
    let mut length = 0;
    while length < MAX_NAME_LENGTH {
        match *bytes.get(length)? {
            0 => return Some(length + 1),
            label @ 1..=MAX_LABEL_LENGTH => length += 1 + usize::from(label),
            _ => break,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
    use hickory_proto::rr::rdata::opt::EdnsOption;
    use hickory_proto::rr::{Name, RecordType};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn queries() -> impl Strategy<Value = Message> {
        let labels = prop::collection::vec(prop::collection::vec(any::<u8>(), 1..50), 0..5);
        // The type HTTPS has the number of the letter A.
        let kind = prop::sample::select(vec![RecordType::A, RecordType::HTTPS]);
        let edns = prop::option::of((512..5000_u16, any::<bool>()));
        (any::<u16>(), labels, kind, any::<[bool; 3]>(), edns).prop_map(|(id, labels, kind, flags, edns)| {
            let mut query = Message::new(id, MessageType::Query, OpCode::Query);
            query.add_query(Query::query(Name::from_labels(labels.iter().map(Vec::as_slice)).unwrap(), kind));
            let header = &mut query.metadata;
            [header.recursion_desired, header.authentic_data, header.checking_disabled] = flags;
            query.edns = edns.map(|(size, dnssec_ok)| {
                let mut edns = Edns::new();
                edns.set_max_payload(size).set_dnssec_ok(dnssec_ok);
                edns.options_mut().insert(EdnsOption::Unknown(10, vec![7; 8]));
                edns
            });
            query
        })
    }

    fn canonical(bytes: &[u8]) -> Option<Vec<u8>> {
        let mut out = vec![9];
        WireQuery::parse(bytes)?.write_canonical(&mut out);
        Some(out)
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_canonical_form_has_all_that_decides_the_response(mut query in queries()) {
            let bytes = query.to_vec().unwrap();
            prop_assert_eq!(WireQuery::parse(&bytes).unwrap().udp_limit(), usize::from(query.max_payload().min(1232)));
            query.metadata.id = 0;
            query.queries[0].name = query.queries[0].name.to_lowercase();
            if let Some(edns) = &mut query.edns {
                *edns.set_max_payload(1232).options_mut() = Default::default();
            }
            prop_assert_eq!(canonical(&bytes), Some(query.to_vec().unwrap()));
            prop_assert!((0..bytes.len()).all(|length| canonical(&bytes[..length]).is_none()));
        }

        #[test]
        fn a_damaged_query_is_refused_or_has_a_valid_form(query in queries(), at: prop::sample::Index, byte: u8) {
            let mut bytes = query.to_vec().unwrap();
            *at.get_mut(&mut bytes) = byte;
            if let Some(key) = canonical(&bytes) {
                prop_assert_eq!(bytes[2] & 0xf8, 0);
                prop_assert_eq!(Message::from_vec(&key).unwrap().queries.len(), 1);
                prop_assert_eq!(canonical(&key), Some(key));
            }
        }
    }
}
