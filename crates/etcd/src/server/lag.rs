//! Decisions that depend on the users, roles and alarms, of which this member's copy may lag.
//!
//! **Invariant.** While there is a quorum, no call is refused because of rules that an acknowledged change
//! has replaced. A call that this member's rules permit does not wait, unless it administers the cluster.

use std::sync::Arc;

use super::auth::Rules;
use super::grpc::Status;
use super::{Caller, Server};

impl Server {
    /// Like [`Server::rules`], but includes every change that any member has acknowledged.
    pub(super) async fn linearizable_rules(&self) -> Result<Arc<Rules>, Status> {
        self.store().linearizable().await?;
        Ok(self.rules())
    }

    /// Runs `check`, and repeats it after catching up if it refuses. For calls that need a quorum anyway.
    pub(super) async fn authorize<T>(
        &self,
        check: impl Fn(Arc<Rules>) -> Result<T, Status>,
    ) -> Result<T, Status> {
        if let Ok(permitted) = check(self.rules()) {
            return Ok(permitted);
        }
        // Boxed, to keep the future of the common calls small.
        check(Box::pin(self.linearizable_rules()).await?)
    }

    /// Like [`Server::authorize`], for calls that must work without a quorum: the refusal then stands.
    pub(super) async fn authorize_locally<T>(
        &self,
        check: impl Fn(Arc<Rules>) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let refusal = match check(self.rules()) {
            Err(refusal) if self.store().status().leader != 0 => refusal,
            decided => return decided,
        };
        check(Box::pin(self.linearizable_rules()).await.map_err(|_| refusal)?)
    }

    /// Requires an administrator for a call about the whole cluster, and returns the up-to-date rules.
    pub(super) async fn cluster_admin(&self, caller: &Caller) -> Result<Arc<Rules>, Status> {
        let rules = self.linearizable_rules().await?;
        rules.admin(self.who(caller, &rules)?.as_ref())?;
        Ok(rules)
    }

    /// Requires an administrator for a call about this member.
    pub(super) async fn member_admin(&self, caller: &Caller) -> Result<(), Status> {
        self.authorize_locally(|rules| rules.admin(self.who(caller, &rules)?.as_ref())).await
    }
}
