use etcd::server::Config;
use futures::stream;
use tonic::Code;

use super::*;

#[tokio::test]
async fn leases() {
    let mut served = TestServer::new(Config::default()).await;
    let lease = &mut served.client.lease;
    let grant = |id, ttl| pb::LeaseGrantRequest { id, ttl };
    let granted = lease.lease_grant(grant(77, 100)).await.expect("grants").into_inner();
    assert_eq!((granted.id, granted.ttl), (77, 100));
    let random = lease.lease_grant(grant(0, 100)).await.expect("grants").into_inner();
    // The test's random source is constant, so this ID collides with the last.
    let other = lease.lease_grant(grant(0, 100)).await.expect("grants").into_inner();
    assert_ne!(other.id, random.id);
    lease.lease_revoke(pb::LeaseRevokeRequest { id: other.id }).await.expect("revokes");
    for (request, expect) in [
        (grant(77, 5), refused(Code::FailedPrecondition, "etcdserver: lease already exists")),
        (grant(0, 9_000_000_001), refused(Code::OutOfRange, "etcdserver: too large lease TTL")),
    ] {
        assert_eq!(error_of(lease.lease_grant(request).await), expect);
    }
    let put = pb::PutRequest { key: bytes("a"), lease: 77, ..Default::default() };
    served.client.kv.put(put).await.expect("puts");

    let ask = |id, keys| pb::LeaseTimeToLiveRequest { id, keys };
    let left = lease.lease_time_to_live(ask(77, true)).await.expect("tells").into_inner();
    assert_eq!((left.granted_ttl, left.keys), (100, vec![bytes("a")]));
    let gone = lease.lease_time_to_live(ask(5, true)).await.expect("tells").into_inner();
    assert_eq!((gone.ttl, gone.id), (-1, 5));

    let requests = stream::iter([77, 5].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut responses = lease.lease_keep_alive(requests).await.expect("a stream").into_inner();
    for expect in [(77, 100), (5, 0)] {
        let response = responses.message().await.expect("no error").expect("an answer");
        assert_eq!((response.id, response.ttl), expect);
    }
    assert_eq!(responses.message().await.expect("no error"), None);

    let all = lease.lease_leases(pb::LeaseLeasesRequest {}).await.expect("lists").into_inner();
    assert_eq!(all.leases.len(), 2);
    lease.lease_revoke(pb::LeaseRevokeRequest { id: 77 }).await.expect("revokes");
    assert!(served.store.get(b"a").is_none());
    let again = lease.lease_revoke(pb::LeaseRevokeRequest { id: 77 }).await;
    assert_eq!(error_of(again), refused(Code::NotFound, "etcdserver: requested lease not found"));

    // This comes last, because the lease may expire at any point.
    let short = lease.lease_grant(grant(0, 0)).await.expect("grants").into_inner();
    assert_eq!(short.ttl, 2);
}
