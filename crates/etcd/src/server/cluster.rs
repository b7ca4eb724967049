//! etcd's `Cluster` service, and `MoveLeader`.

use super::grpc::Status;
use super::{Caller, Server, errors};
use crate::error::Error;
use crate::member;
use crate::proto::etcdserverpb::*;

impl From<member::Member> for Member {
    fn from(member: member::Member) -> Self {
        let member::Member { id, name, peer_urls, client_urls, is_learner } = member;
        Member { id, name, peer_ur_ls: peer_urls, client_ur_ls: client_urls, is_learner }
    }
}

/// Whether the URL consists of exactly a scheme, a host and a port.
fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let parts = rest.and_then(|rest| rest.rsplit_once(':'));
    parts.is_some_and(|(host, port)| !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok())
}

fn check(urls: &[String]) -> Result<(), Status> {
    if urls.is_empty() || !urls.iter().all(|url| is_url(url)) { Err(errors::MEMBER_BAD_URLS) } else { Ok(()) }
}

impl Server {
    fn members(&self) -> Vec<Member> {
        self.store().members().into_iter().map(Member::from).collect()
    }

    /// Maps a standalone store's refusal to the error of a single-member cluster. `own` applies if `id` is
    /// this member.
    fn alone(&self, refused: Error, id: u64, own: Error) -> Status {
        match refused {
            Error::Alone if self.store().status().member_id == id => own.into(),
            Error::Alone => errors::MEMBER_NOT_FOUND,
            other => other.into(),
        }
    }

    pub(super) async fn member_list(
        &self,
        caller: &Caller,
        request: MemberListRequest,
    ) -> Result<MemberListResponse, Status> {
        if request.linearizable {
            self.cluster_admin(caller).await?;
        } else {
            self.member_admin(caller).await?;
        }
        Ok(MemberListResponse { header: self.header_at(0), members: self.members() })
    }

    pub(super) async fn member_add(
        &self,
        caller: &Caller,
        request: MemberAddRequest,
    ) -> Result<MemberAddResponse, Status> {
        check(&request.peer_ur_ls)?;
        self.cluster_admin(caller).await?;
        let member = self.store().member_add(request.peer_ur_ls, request.is_learner).await?;
        let member = Some(member.into());
        Ok(MemberAddResponse { header: self.header_at(0), member, members: self.members() })
    }

    pub(super) async fn member_remove(
        &self,
        caller: &Caller,
        request: MemberRemoveRequest,
    ) -> Result<MemberRemoveResponse, Status> {
        self.cluster_admin(caller).await?;
        let removed = self.store().member_remove(request.id).await;
        removed.map_err(|error| self.alone(error, request.id, Error::NotEnoughStarted))?;
        Ok(MemberRemoveResponse { header: self.header_at(0), members: self.members() })
    }

    pub(super) async fn member_update(
        &self,
        caller: &Caller,
        request: MemberUpdateRequest,
    ) -> Result<MemberUpdateResponse, Status> {
        check(&request.peer_ur_ls)?;
        self.cluster_admin(caller).await?;
        let updated = self.store().member_update(request.id, request.peer_ur_ls).await;
        updated.map_err(|error| self.alone(error, request.id, Error::Alone))?;
        Ok(MemberUpdateResponse { header: self.header_at(0), members: self.members() })
    }

    pub(super) async fn member_promote(
        &self,
        caller: &Caller,
        request: MemberPromoteRequest,
    ) -> Result<MemberPromoteResponse, Status> {
        self.cluster_admin(caller).await?;
        let promoted = self.store().member_promote(request.id).await;
        promoted.map_err(|error| self.alone(error, request.id, Error::NotLearner))?;
        Ok(MemberPromoteResponse { header: self.header_at(0), members: self.members() })
    }

    pub(super) async fn move_leader(
        &self,
        caller: &Caller,
        request: MoveLeaderRequest,
    ) -> Result<MoveLeaderResponse, Status> {
        self.member_admin(caller).await?;
        let status = self.store().status();
        if status.leader != status.member_id {
            return Err(errors::NOT_LEADER);
        }
        match self.store().move_leader(request.target_id).await {
            // This member is already the leader.
            Err(Error::Alone) if request.target_id == status.member_id => {}
            Err(Error::Alone) => return Err(errors::BAD_LEADER_TRANSFEREE),
            moved => moved?,
        }
        Ok(MoveLeaderResponse { header: None })
    }
}
