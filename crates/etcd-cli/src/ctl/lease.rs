//! `etcdctl lease`.

use std::time::Duration;

use etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

use super::output::{self, Format, line};
use super::{Call, Exit, session};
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
    let answer = call.within(&client, client.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 })).await;
    let failed =
        |status| Exit::new(Exit::ERROR, format!("failed to grant lease ({})", session::text(&status)));
    let answer = answer.map_err(failed)?;
    call.say(&answer, &format!("lease {:016x} granted with TTL({}s)", answer.id, answer.ttl))
}

pub(super) async fn revoke(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("lease revoke command needs 1 argument")?;
    let id = id(call)?;
    let client = call.client().await?;
    let answer = call.within(&client, client.lease().lease_revoke(LeaseRevokeRequest { id })).await;
    let failed =
        |status| Exit::new(Exit::ERROR, format!("failed to revoke lease ({})", session::text(&status)));
    call.say(&answer.map_err(failed)?, &format!("lease {id:016x} revoked"))
}

pub(super) async fn time_to_live(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("lease timetolive command needs lease ID as argument")?;
    let (id, keys) = (id(call)?, call.flags.bool("keys"));
    let client = call.client().await?;
    let request = LeaseTimeToLiveRequest { id, keys };
    let answer = call.within(&client, client.lease().lease_time_to_live(request)).await?;
    call.show(&answer, |out| {
        if answer.granted_ttl == 0 && answer.ttl == -1 {
            return line(out, &format!("lease {id:016x} already expired"));
        }
        let (granted, left) = (answer.granted_ttl, answer.ttl);
        out.extend(format!("lease {id:016x} granted with TTL({granted}s), remaining({left}s)").bytes());
        if keys {
            out.extend(b", attached keys([");
            out.extend(answer.keys.join(&b" "[..]));
            out.extend(b"])");
        }
        out.push(b'\n');
    })
}

pub(super) async fn list(call: &Call) -> Result<(), Exit> {
    let client = call.client().await?;
    let answer = call.within(&client, client.lease().lease_leases(LeaseLeasesRequest {})).await?;
    call.show(&answer, |out| {
        line(out, &format!("found {} leases", answer.leases.len()));
        answer.leases.iter().for_each(|lease| line(out, &format!("{:016x}", lease.id)));
    })
}

pub(super) async fn keep_alive(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("lease keep-alive command needs lease ID as argument")?;
    let id = id(call)?;
    let client = call.client().await?;
    let show = |answer: &LeaseKeepAliveResponse| {
        call.say(answer, &format!("lease {id:016x} keepalived with TTL({})", answer.ttl))
    };
    let not_found = || Exit::new(Exit::CONNECTION, "etcdserver: requested lease not found");
    loop {
        let answer = client.keep_alive(id).await;
        let answer = answer.map_err(|status| Exit::new(Exit::CONNECTION, session::text(&status)))?;
        if call.flags.bool("once") {
            return if answer.ttl > 0 { show(&answer) } else { Err(not_found()) };
        }
        if answer.ttl <= 0 {
            if call.format()? == Format::Simple {
                output::print(format!("lease {id:016x} expired or revoked.\n"));
            }
            return Ok(());
        }
        show(&answer)?;
        tokio::time::sleep(Duration::from_secs(answer.ttl.unsigned_abs()) / 3).await;
    }
}
