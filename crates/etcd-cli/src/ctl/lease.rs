//! `etcdctl lease`.

use std::time::Duration;

use etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

use super::output::{self, Format, line};
use super::{Call, Exit};
use crate::go;

fn id(call: &Call) -> Result<i64, Exit> {
    go::parse_int(&call.word(0), 16)
        .map_err(|what| Exit::arguments(format!("bad lease ID arg ({what}), expecting ID in Hex")))
}

pub(super) async fn grant(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("lease grant command needs TTL argument")?;
    let ttl =
        go::parse_int(&call.word(0), 10).map_err(|what| Exit::arguments(format!("bad TTL ({what})")))?;
    let client = call.client().await?;
    let response = call.within(&client, client.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 })).await;
    let failed = |status| {
        Exit::new(Exit::ERROR, format!("failed to grant lease ({})", etcd::client::error_text(&status)))
    };
    let response = response.map_err(failed)?;
    call.print_message(&response, &format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl))
}

pub(super) async fn revoke(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("lease revoke command needs 1 argument")?;
    let id = id(call)?;
    let client = call.client().await?;
    let response = call.within(&client, client.lease().lease_revoke(LeaseRevokeRequest { id })).await;
    let failed = |status| {
        Exit::new(Exit::ERROR, format!("failed to revoke lease ({})", etcd::client::error_text(&status)))
    };
    call.print_message(&response.map_err(failed)?, &format!("lease {id:016x} revoked"))
}

pub(super) async fn time_to_live(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("lease timetolive command needs lease ID as argument")?;
    let (id, keys) = (id(call)?, call.flags.bool("keys"));
    let client = call.client().await?;
    let request = LeaseTimeToLiveRequest { id, keys };
    let response = call.within(&client, client.lease().lease_time_to_live(request)).await?;
    call.show(&response, |out| {
        if response.granted_ttl == 0 && response.ttl == -1 {
            return line(out, &format!("lease {id:016x} already expired"));
        }
        let (granted, left) = (response.granted_ttl, response.ttl);
        out.extend(format!("lease {id:016x} granted with TTL({granted}s), remaining({left}s)").bytes());
        if keys {
            out.extend(b", attached keys([");
            out.extend(response.keys.join(&b" "[..]));
            out.extend(b"])");
        }
        out.push(b'\n');
    })
}

pub(super) async fn list(call: &Call) -> Result<(), Exit> {
    let client = call.client().await?;
    let response = call.within(&client, client.lease().lease_leases(LeaseLeasesRequest {})).await?;
    call.show(&response, |out| {
        line(out, &format!("found {} leases", response.leases.len()));
        response.leases.iter().for_each(|lease| line(out, &format!("{:016x}", lease.id)));
    })
}

pub(super) async fn keep_alive(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("lease keep-alive command needs lease ID as argument")?;
    let id = id(call)?;
    let client = call.client().await?;
    let show = |response: &LeaseKeepAliveResponse| {
        call.print_message(response, &format!("lease {id:016x} keepalived with TTL({})", response.ttl))
    };
    let not_found = || Exit::new(Exit::CONNECTION, "etcdserver: requested lease not found");
    loop {
        let response = client.keep_alive(id).await;
        let response =
            response.map_err(|status| Exit::new(Exit::CONNECTION, etcd::client::error_text(&status)))?;
        if call.flags.bool("once") {
            return if response.ttl > 0 { show(&response) } else { Err(not_found()) };
        }
        if response.ttl <= 0 {
            if call.format()? == Format::Simple {
                output::print(format!("lease {id:016x} expired or revoked.\n"));
            }
            return Ok(());
        }
        show(&response)?;
        tokio::time::sleep(Duration::from_secs(response.ttl.unsigned_abs()) / 3).await;
    }
}
