//! A response in the wire format, and how long it may be used. Pure.

use std::time::Duration;

use hickory_proto::op::{Header, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, DecodeError};
use tokio::time::Instant;

use super::wire_query::{HEADER_LENGTH, WireQuery};

/// In seconds, as with `cache 30` in the Corefiles of kubeadm and k3s.
pub const MAX_TTL: u32 = 30;
/// For SERVFAIL, and for an empty response that has no TTL of its own, as in CoreDNS.
const SHORT_TTL: u32 = 5;

pub struct CachedResponse {
    bytes: Box<[u8]>,
    /// The offset of each record's TTL.
    ttl_offsets: Box<[usize]>,
    /// The offset of each address that the question asks for.
    address_offsets: Box<[usize]>,
    address_length: usize,
    received: Instant,
    /// In seconds. With 0, it is only for the clients that have waited for it.
    ttl: u32,
}

impl CachedResponse {
    /// `response` has the question of a canonical query. `None` if it cannot be encoded.
    pub fn new(response: &Message, now: Instant) -> Option<CachedResponse> {
        let (bytes, kind) = (response.to_vec().ok()?, response.queries.first()?.query_type);
        let offsets = record_offsets(&bytes, response.all_sections().count()).ok()?;
        let is_address = |record: &Record| record.record_type() == kind && kind.is_ip_addr();
        let owner = response.answers.iter().find(|record| is_address(record)).map(|record| &record.name);
        let addresses = response.answers.iter().zip(&offsets);
        let addresses = addresses.filter(|(record, _)| is_address(record) && Some(&record.name) == owner);
        Some(CachedResponse {
            bytes: bytes.into(),
            ttl_offsets: offsets.iter().map(|(ttl, _)| *ttl).collect(),
            address_offsets: addresses.map(|(_, (_, data))| *data).collect(),
            address_length: if kind == RecordType::A { 4 } else { 16 },
            received: now,
            ttl: ttl(response, kind),
        })
    }

    pub fn is_fresh(&self, now: Instant) -> bool {
        now < self.received + Duration::from_secs(self.ttl.into())
    }

    pub fn is_denial(&self) -> bool {
        super::metrics::is_denial(&self.bytes)
    }

    /// The memory that it takes, in bytes.
    pub fn size(&self) -> usize {
        size_of::<Self>()
            + self.bytes.len()
            + size_of_val(&*self.ttl_offsets)
            + size_of_val(&*self.address_offsets)
    }

    /// Writes the response to `query`, which has the same canonical form. The addresses are rotated by `turn`,
    /// because most clients use the first.
    pub fn write(&self, query: &WireQuery<'_>, now: Instant, turn: usize, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.bytes);
        let mut patch = |offset: usize, bytes: &[u8]| out[offset..][..bytes.len()].copy_from_slice(bytes);
        patch(0, &query.id);
        // The records' names point to this one, and so get its case too.
        patch(HEADER_LENGTH, query.name);
        let age = u32::try_from(now.duration_since(self.received).as_secs()).unwrap_or(u32::MAX);
        for &offset in &self.ttl_offsets {
            patch(offset, &self.ttl.saturating_sub(age).to_be_bytes());
        }
        let first = turn.checked_rem(self.address_offsets.len()).unwrap_or(0);
        for (&to, &from) in self.address_offsets.iter().zip(self.address_offsets.iter().cycle().skip(first)) {
            patch(to, &self.bytes[from..][..self.address_length]);
        }
    }
}

/// The offsets of the TTL and of the data, for the first `count` records of a message with one question.
fn record_offsets(bytes: &[u8], count: usize) -> Result<Vec<(usize, usize)>, DecodeError> {
    let mut decoder = BinDecoder::new(bytes);
    Header::read(&mut decoder)?;
    Query::read(&mut decoder)?;
    let mut offsets = Vec::new();
    for _ in 0..count {
        Name::read(&mut decoder)?;
        let _type_and_class = decoder.read_u32()?;
        let ttl_offset = decoder.index();
        let _ttl = decoder.read_u32()?;
        let length = decoder.read_u16()?.unverified();
        offsets.push((ttl_offset, decoder.index()));
        let _data = decoder.read_slice(length.into())?;
    }
    Ok(offsets)
}

/// For how many seconds a response to a question of type `kind` may be used again.
fn ttl(response: &Message, kind: RecordType) -> u32 {
    let has_data =
        response.answers.iter().any(|record| record.record_type() == kind || kind == RecordType::ANY);
    // RFC 2308, section 5.
    let negative_ttl = response.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(soa.minimum),
        _ => None,
    });
    let limit = match (response.metadata.response_code, negative_ttl) {
        _ if response.metadata.truncation => 0,
        (ResponseCode::NoError, _) if has_data => MAX_TTL,
        (ResponseCode::NoError | ResponseCode::NXDomain, Some(ttl)) => ttl.min(MAX_TTL),
        (ResponseCode::NoError, None) if response.answers.is_empty() => SHORT_TTL,
        (ResponseCode::ServFail, _) => SHORT_TTL,
        _ => 0,
    };
    response.all_sections().map(|record| record.ttl).fold(limit, u32::min)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{MessageType, OpCode};
    use hickory_proto::rr::rdata::{A, CNAME, SOA};

    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    fn query(id: u16, text: &str) -> Message {
        let mut query = Message::new(id, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(name(text), RecordType::A));
        query
    }

    fn address(last: u8, ttl: u32) -> Record {
        Record::from_rdata(name("host.other."), ttl, RData::A(A::new(192, 0, 2, last)))
    }

    fn alias(ttl: u32) -> Record {
        Record::from_rdata(name("www.example."), ttl, RData::CNAME(CNAME(name("host.other."))))
    }

    #[test]
    fn how_long_a_response_is_used() {
        use ResponseCode::{NXDomain, NoError, Refused, ServFail};
        let soa = |ttl, minimum| {
            let data = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum);
            Some(Record::from_rdata(Name::root(), ttl, RData::SOA(data)))
        };
        for (code, answers, authority, expect) in [
            (NoError, vec![address(1, 300)], None, 30),
            (NoError, vec![alias(7), address(1, 300)], None, 7),
            (NoError, vec![address(1, 0)], None, 0),
            (NoError, vec![alias(300)], None, 0),
            (NoError, vec![alias(300)], soa(300, 9), 9),
            (NoError, vec![], None, 5),
            (NXDomain, vec![], soa(300, 300), 30),
            (NXDomain, vec![], soa(8, 300), 8),
            (NXDomain, vec![], None, 0),
            (ServFail, vec![], None, 5),
            (Refused, vec![], None, 0),
        ] {
            let mut response = query(0, "www.example.").into_response();
            response.add_answers(answers).add_authorities(authority).metadata.response_code = code;
            assert_eq!(ttl(&response, RecordType::A), expect, "{response}");
            response.metadata.truncation = true;
            assert_eq!(ttl(&response, RecordType::A), 0);
        }
    }

    #[test]
    fn a_client_gets_its_id_and_case_with_the_remaining_ttl_and_rotated_addresses() {
        let (mut response, now) = (query(0, "www.example.").into_response(), Instant::now());
        response.add_answers([alias(300), address(1, 60), address(2, 60), address(3, 60)]);
        response.add_additional(address(9, 60));
        let (cached, mut out) = (CachedResponse::new(&response, now).unwrap(), Vec::new());
        let (bytes, later) = (query(77, "wWw.Example.").to_vec().unwrap(), now + Duration::from_secs(12));
        cached.write(&WireQuery::parse(&bytes).unwrap(), later, 4, &mut out);
        let reply = Message::from_vec(&out).unwrap();
        assert_eq!((reply.metadata.id, reply.queries[0].name.to_ascii().as_str()), (77, "wWw.Example."));
        let records = reply.all_sections().map(|it| format!("{} {} {}", it.name.to_ascii(), it.ttl, it.data));
        let addresses = [2, 3, 1, 9].map(|last| format!("host.other. 18 192.0.2.{last}"));
        assert_eq!(
            Vec::from_iter(records),
            [&["wWw.Example. 18 host.other.".to_owned()], &addresses[..]].concat()
        );
        assert!(cached.is_fresh(later) && !cached.is_fresh(now + Duration::from_secs(30)));
    }
}
