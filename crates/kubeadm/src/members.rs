//! Adds this machine to the etcd cluster, and removes it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::core::v1::Pod;
use client::{Client, ListParams};
use etcd::client::{Config, Tls, within};
use etcd::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, StatusRequest,
};

use crate::host::{Host, PKI_DIR, wait_for};
use crate::manifests::ETCD_URL_ANNOTATION;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Members(etcd::client::Client);

impl Members {
    pub fn at(host: &Host, endpoints: Vec<String>) -> Result<Members> {
        let file = |name: &str| Some(host.path(PKI_DIR).join("etcd").join(name));
        let (cert, key) = (file("healthcheck-client.crt"), file("healthcheck-client.key"));
        let tls = Tls { ca: file("ca.crt"), cert, key, ..Tls::default() };
        Ok(Members(etcd::client::Client::new(Config { endpoints, tls, ..Config::default() })?))
    }

    /// Finds the members by their mirror pods.
    pub async fn discover(host: &Host, admin: &Client) -> Result<Members> {
        let endpoints = wait_for("the etcd pods in kube-system", async || {
            let pods = admin
                .list::<Pod>("kube-system", &ListParams::labels("component=etcd,tier=control-plane"))
                .await?;
            let url = |pod: Pod| pod.metadata.annotations?.remove(ETCD_URL_ANNOTATION);
            let urls: Vec<String> = pods.items.into_iter().filter_map(url).collect();
            ensure!(!urls.is_empty(), "there is none");
            Ok(urls)
        });
        Members::at(host, endpoints.await?)
    }

    async fn list(&self) -> Result<Vec<Member>> {
        let request = MemberListRequest { linearizable: true };
        Ok(within(CALL_TIMEOUT, self.0.cluster().member_list(request))
            .await
            .context("listing etcd's members")?
            .members)
    }

    /// The names of the voters that do not respond, or have no leader.
    pub async fn unhealthy(&self, host: &Host) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for member in self.list().await?.into_iter().filter(|member| !member.is_learner) {
            let status = async {
                let client = Members::at(host, member.client_ur_ls.clone()).ok()?.0;
                within(CALL_TIMEOUT, client.maintenance().status(StatusRequest {})).await.ok()
            };
            if status.await.is_none_or(|status| status.leader == 0) {
                names.push(member.name);
            }
        }
        Ok(names)
    }

    pub async fn save_snapshot(&self, path: &std::path::Path) -> Result<()> {
        let saved = etcd::client::save_snapshot(&self.0, path).await;
        saved.map_err(anyhow::Error::msg).context("saving a snapshot of etcd")
    }

    /// Adds a learner, which does not count towards the quorum. Returns its ID, and the others as `name=URL`.
    pub async fn add_learner(&self, peer_url: &str) -> Result<(u64, Vec<String>)> {
        let members = wait_for("etcd to accept a member", async || {
            let members = self.list().await?;
            if members.iter().any(|member| has_url(member, peer_url)) {
                return Ok(members);
            }
            let request = MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner: true };
            Ok(within(CALL_TIMEOUT, self.0.cluster().member_add(request)).await?.members)
        });
        let (own, others): (Vec<Member>, Vec<Member>) =
            members.await?.into_iter().partition(|it| has_url(it, peer_url));
        let own = own.first().context("etcd does not list the new member")?;
        ensure!(
            own.name.is_empty(),
            "etcd still has a member at {peer_url}, whose data is gone: run `etcdctl member remove {:x}`",
            own.id
        );
        let entries =
            |it: &Member| it.peer_ur_ls.iter().map(|url| format!("{}={url}", it.name)).collect::<Vec<_>>();
        Ok((own.id, others.iter().flat_map(entries).collect()))
    }

    /// Makes the learner a voter once it has caught up.
    pub async fn promote(&self, id: u64) -> Result<()> {
        wait_for("this etcd member to catch up", async || {
            if self.list().await?.iter().all(|member| member.id != id || member.is_learner) {
                within(CALL_TIMEOUT, self.0.cluster().member_promote(MemberPromoteRequest { id })).await?;
            }
            Ok(())
        })
        .await
    }

    /// Removes the member at `peer_url`, unless it is the last. Returns whether it did.
    pub async fn remove(&self, host: &Host, peer_url: &str) -> Result<bool> {
        let (own, others): (Vec<Member>, Vec<Member>) =
            self.list().await?.into_iter().partition(|it| has_url(it, peer_url));
        let Some(own) = own.first().filter(|_| others.iter().any(|it| !it.is_learner)) else {
            return Ok(false);
        };
        // A member that removes itself may stop before it responds.
        let voters = others.into_iter().filter(|it| !it.is_learner).flat_map(|it| it.client_ur_ls);
        let others = Members::at(host, voters.collect())?;
        within(CALL_TIMEOUT, others.0.cluster().member_remove(MemberRemoveRequest { id: own.id })).await?;
        Ok(true)
    }
}

fn has_url(member: &Member, peer_url: &str) -> bool {
    member.peer_ur_ls.iter().any(|url| url == peer_url)
}
