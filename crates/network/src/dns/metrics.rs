//! Counts queries and responses under CoreDNS's names, with the labels of its usual server block, `.:53`.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use exposition::{Histogram, Samples, doubling};
use tokio::time::Instant;

use super::wire_query::WireQuery;

const SERVER: (&str, &str) = ("server", "dns://:53");
const ZONE: (&str, &str) = ("zone", ".");
const PROTOCOLS: [&str; 2] = ["udp", "tcp"];
/// IPv4 and IPv6.
const FAMILIES: [&str; 2] = ["1", "2"];
/// By [`is_denial`].
const CACHE_TYPES: [&str; 2] = ["success", "denial"];
/// The types that CoreDNS tells apart. The first stands for all others.
#[rustfmt::skip]
const TYPES: [(u16, &str); 20] = [
    (0, "other"), (1, "A"), (28, "AAAA"), (33, "SRV"), (12, "PTR"), (2, "NS"), (5, "CNAME"), (6, "SOA"), (15, "MX"),
    (16, "TXT"), (43, "DS"), (46, "RRSIG"), (47, "NSEC"), (48, "DNSKEY"), (50, "NSEC3"), (65, "HTTPS"), (64, "SVCB"),
    (251, "IXFR"), (252, "AXFR"), (255, "ANY"),
];
/// By their numbers. The last stands for all others.
const RESPONSE_CODES: [&str; 7] =
    ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "other"];
const DURATIONS: [f64; 16] = doubling(0.00025);
#[rustfmt::skip]
const SIZES: [f64; 14] =
    [0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3];

pub struct Metrics {
    /// By protocol, family and type.
    requests: [[[AtomicU64; TYPES.len()]; 2]; 2],
    dnssec_requests: AtomicU64,
    responses: [AtomicU64; RESPONSE_CODES.len()],
    hits: [AtomicU64; 2],
    misses: AtomicU64,
    durations: Histogram,
    /// By protocol.
    request_sizes: [Histogram; 2],
    response_sizes: [Histogram; 2],
}

/// A query that has arrived.
#[derive(Clone, Copy)]
pub struct Arrival {
    at: Instant,
    is_tcp: bool,
    is_ipv6: bool,
    /// An index into [`TYPES`].
    kind: usize,
    wants_dnssec: bool,
    size: usize,
}

impl Arrival {
    pub fn now(query: &[u8], from: SocketAddr, is_tcp: bool) -> Arrival {
        let parsed = WireQuery::parse(query);
        let kind =
            parsed.as_ref().and_then(|it| TYPES.iter().position(|(kind, _)| *kind == it.record_type()));
        Arrival {
            at: Instant::now(),
            is_tcp,
            is_ipv6: from.ip().to_canonical().is_ipv6(),
            kind: kind.unwrap_or_default(),
            wants_dnssec: parsed.is_some_and(|it| it.wants_dnssec()),
            size: query.len(),
        }
    }
}

fn response_code(response: &[u8]) -> usize {
    response.get(3).map_or(0, |flags| usize::from(flags & 0x0f))
}

/// Whether an encoded response is an error, or has no answers.
pub fn is_denial(response: &[u8]) -> bool {
    response_code(response) != 0 || response.get(6..8) == Some(&[0, 0])
}

impl Default for Metrics {
    fn default() -> Metrics {
        let (requests, dnssec_requests, responses, hits, misses) = Default::default();
        let sizes = || [Histogram::new(&SIZES), Histogram::new(&SIZES)];
        let (durations, request_sizes, response_sizes) = (Histogram::new(&DURATIONS), sizes(), sizes());
        Metrics {
            requests,
            dnssec_requests,
            responses,
            hits,
            misses,
            durations,
            request_sizes,
            response_sizes,
        }
    }
}

impl Metrics {
    /// Counts a query with its encoded response.
    pub fn record(&self, query: Arrival, response: &[u8], is_cached: bool) {
        let protocol = usize::from(query.is_tcp);
        let counters = [
            Some(&self.requests[protocol][usize::from(query.is_ipv6)][query.kind]),
            query.wants_dnssec.then_some(&self.dnssec_requests),
            self.responses.get(response_code(response)).or(self.responses.last()),
            Some(if is_cached { &self.hits[usize::from(is_denial(response))] } else { &self.misses }),
        ];
        for counter in counters.into_iter().flatten() {
            counter.fetch_add(1, Relaxed);
        }
        self.durations.observe_duration(query.at.elapsed());
        self.request_sizes[protocol].observe(query.size as f64);
        self.response_sizes[protocol].observe(response.len() as f64);
    }

    /// `entries` has the numbers of cached successes and denials.
    pub fn write(&self, page: &mut String, entries: [usize; 2]) {
        let mut family =
            Samples::counter(page, "coredns_dns_requests_total", "DNS queries that got a response.");
        for (protocol, by_family) in PROTOCOLS.into_iter().zip(&self.requests) {
            for (ip_family, by_type) in FAMILIES.into_iter().zip(by_family) {
                for ((_, kind), count) in TYPES.into_iter().zip(by_type.iter().map(|it| it.load(Relaxed))) {
                    // Dashboards list their targets by this family, so an idle server has a series too.
                    if count > 0 || (protocol, ip_family, kind) == ("udp", "1", "A") {
                        let labels =
                            [SERVER, ZONE, ("proto", protocol), ("family", ip_family), ("type", kind)];
                        family.sample(&labels, count);
                    }
                }
            }
        }
        Samples::counter(page, "coredns_dns_do_requests_total", "DNS queries with the DO bit.")
            .sample(&[SERVER, ZONE], self.dnssec_requests.load(Relaxed));
        let mut family =
            Samples::counter(page, "coredns_dns_responses_total", "DNS responses, by their code.");
        for (code, count) in RESPONSE_CODES.into_iter().zip(&self.responses) {
            family.sample(&[SERVER, ZONE, ("rcode", code)], count.load(Relaxed));
        }
        let name = "coredns_dns_request_duration_seconds";
        self.durations
            .write(&mut Samples::histogram(page, name, "Time until the response."), &[SERVER, ZONE]);
        for (name, help, sizes) in [
            ("coredns_dns_request_size_bytes", "Size of queries.", &self.request_sizes),
            ("coredns_dns_response_size_bytes", "Size of responses.", &self.response_sizes),
        ] {
            let mut family = Samples::histogram(page, name, help);
            for (protocol, histogram) in PROTOCOLS.into_iter().zip(sizes) {
                histogram.write(&mut family, &[SERVER, ZONE, ("proto", protocol)]);
            }
        }
        self.write_cache(page, entries);
    }

    fn write_cache(&self, page: &mut String, entries: [usize; 2]) {
        const ZONES: (&str, &str) = ("zones", ".");
        let mut family = Samples::gauge(page, "coredns_cache_entries", "Responses in the cache.");
        for (kind, count) in CACHE_TYPES.into_iter().zip(entries) {
            family.sample(&[SERVER, ZONES, ("type", kind)], count);
        }
        let mut family = Samples::counter(page, "coredns_cache_hits_total", "Queries served from the cache.");
        for (kind, count) in CACHE_TYPES.into_iter().zip(&self.hits) {
            family.sample(&[SERVER, ZONES, ("type", kind)], count.load(Relaxed));
        }
        Samples::counter(page, "coredns_cache_misses_total", "Queries that were not served from the cache.")
            .sample(&[SERVER, ZONES], self.misses.load(Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
    use hickory_proto::rr::{Name, RecordType};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_query_counts_by_what_it_asks_and_gets() {
        let mut query = Message::new(1, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(Name::root(), RecordType::SVCB));
        query.edns.insert(Edns::new()).set_dnssec_ok(true);
        let (metrics, mut page) = (Metrics::default(), String::new());
        let svcb = Arrival::now(&query.to_vec().unwrap(), "[fd00::1]:1".parse().unwrap(), true);
        let junk = Arrival::now(b"junk", "[::ffff:10.0.0.1]:1".parse().unwrap(), false);
        tokio::time::advance(std::time::Duration::from_millis(250)).await;
        metrics.record(svcb, &[0, 1, 0x80, 3, 0, 0, 0, 0], true);
        metrics.record(junk, &[0, 1, 0x80, 15], false);
        metrics.write(&mut page, [4, 5]);
        let page = page.replace(r#"server="dns://:53","#, "");
        for line in [
            r#"dns_requests_total{family="2",proto="tcp",type="SVCB",zone="."} 1"#,
            r#"dns_requests_total{family="1",proto="udp",type="other",zone="."} 1"#,
            r#"dns_do_requests_total{zone="."} 1"#,
            r#"dns_responses_total{rcode="NXDOMAIN",zone="."} 1"#,
            r#"dns_responses_total{rcode="NOTIMP",zone="."} 0"#,
            r#"dns_responses_total{rcode="other",zone="."} 1"#,
            r#"dns_request_duration_seconds_sum{zone="."} 0.5"#,
            r#"dns_request_size_bytes_sum{proto="udp",zone="."} 4"#,
            r#"dns_response_size_bytes_sum{proto="tcp",zone="."} 8"#,
            r#"cache_entries{type="denial",zones="."} 5"#,
            r#"cache_hits_total{type="denial",zones="."} 1"#,
            r#"cache_misses_total{zones="."} 1"#,
        ] {
            assert!(page.contains(&format!("\ncoredns_{line}\n")), "{line} in {page}");
        }
    }
}
