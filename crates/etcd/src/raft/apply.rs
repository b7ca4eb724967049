//! Handles Raft's `Ready`: persists entries, applies and publishes committed ones, and installs snapshots.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::eraftpb::{Entry as RaftEntry, EntryType, SnapshotMetadata};
use raft::{GetEntriesContext, Ready, StateRole};

use super::members;
use super::reads::{Caller, ReplyResult};
use super::replica::Replica;
use crate::error::Error;
use crate::log::raft_records::{AppliedState, carried, decode, parts};
use crate::log::segments::Positions;
use crate::log::{AppendError, no_space, pack};
use crate::member;
use crate::mvcc::sequence::{Core, Reply};
use crate::mvcc::{Entry, View};
use crate::snapshot::{Content, SnapshotWriter};
use crate::watch::Batch;

/// The delay before a write that ran out of space is retried.
const RETRY: Duration = Duration::from_secs(1);

pub(super) struct PendingWrite {
    ready: Ready,
    entries: Vec<RaftEntry>,
}

impl Replica {
    /// Handles `Ready` batches until there are none. Returns false if a lack of space prevents that for now.
    pub(super) fn advance(&mut self, now: Duration) -> bool {
        loop {
            self.notice(now);
            let (ready, entries) = match self.unwritten.take() {
                Some(PendingWrite { ready, entries }) => (ready, entries),
                None if self.ended.is_none() && self.node.has_ready() => {
                    let mut ready = self.node.ready();
                    // The leader's messages go out first, so that followers write in parallel with it.
                    self.send(ready.take_messages());
                    let entries = ready.take_entries();
                    (ready, entries)
                }
                None => return self.ended.is_none(),
            };
            match self.write(&ready, entries, now) {
                Ok(()) => {}
                Err((AppendError::NoSpace, entries)) => {
                    self.unwritten = Some(PendingWrite { ready, entries });
                    return false;
                }
                Err((failed, _)) => {
                    self.end(failed.into());
                    return false;
                }
            }
            self.finish_ready(ready, now);
        }
    }

    fn finish_ready(&mut self, mut ready: Ready, now: Duration) {
        for read in ready.take_read_states() {
            self.reads.on_read_index(&read.request_ctx, read.index);
        }
        let mut committed = ready.take_committed_entries();
        self.send(ready.take_persisted_messages());
        let mut light = self.node.advance_append(ready);
        self.send(light.take_messages());
        committed.extend(light.take_committed_entries());
        self.apply(committed, now);
        self.node.advance_apply();
        self.steady();
        self.release();
    }

    /// Sends the replies that were waiting for entries that are now applied.
    pub(super) fn release(&mut self) {
        if !self.shows_all_renewals() {
            return;
        }
        let applied = self.node.store().standing.index;
        for read in self.reads.release(applied) {
            let reply = match read.reply {
                // Revision 0 is a placeholder for this member's newest revision.
                Ok(Reply::Done(0)) => Ok(Reply::Done(self.shared.view.load().revision)),
                reply => reply,
            };
            self.send_reply(read.caller, reply, applied);
        }
    }

    fn write(
        &mut self,
        ready: &Ready,
        entries: Vec<RaftEntry>,
        now: Duration,
    ) -> Result<(), (AppendError, Vec<RaftEntry>)> {
        if self.retry > now {
            return Err((AppendError::NoSpace, entries));
        }
        let write = |replica: &mut Replica| {
            if let Some(metadata) = ready.snapshot().metadata.as_ref()
                && metadata.index > replica.node.store().standing.index
                && let Err(failed) = replica.install(metadata, now)
            {
                return Err((failed, entries));
            }
            if ready.must_sync() && (!entries.is_empty() || ready.hs().is_some()) {
                // What these entries replace was not committed, so no renewal has followed it.
                if let (Some(first), Some(through)) =
                    (entries.first(), &mut replica.renewal_state.forgotten_through)
                {
                    *through = first.index.saturating_sub(1).min(*through);
                }
                let logged = replica.log.append_raft(entries, &replica.node.raft.hard_state())?;
                replica.node.mut_store().append(logged);
            }
            Ok(())
        };
        let written = write(self);
        if let Err((AppendError::NoSpace, _)) = &written {
            tracing::error!("the disk is full or too many files are open; this member will retry");
            self.retry = now.saturating_add(RETRY);
        }
        written
    }

    /// Applies and publishes committed entries, and sends their replies.
    fn apply(&mut self, committed: Vec<RaftEntry>, now: Duration) {
        let (mut applied, mut batches, mut replies) = (Vec::new(), Vec::new(), Vec::new());
        let mut view = None;
        let (mut members, mut in_packs) = (false, 0);
        for entry in committed {
            let ours = |leading: &mut super::leader::LeaderState| {
                leading.groups.pop_front_if(|group| group.index == entry.index && leading.term == entry.term)
            };
            let entries = match self.leading.as_mut().and_then(ours) {
                Some(group) => {
                    view = Some(group.view);
                    batches.extend(group.batches);
                    replies.extend(group.replies);
                    group.entries
                }
                None => match self.replay(&entry, &mut batches) {
                    Some(entries) => entries,
                    None => return self.end(Error::History("the replicated log is malformed".into())),
                },
            };
            self.locate(&entry, &entries);
            if !entries.is_empty() {
                self.renewals.clear(&self.shared);
                self.renewal_state.forgotten_through.take_if(|through| *through < entry.index);
            }
            in_packs += parts(carried(&entry)).flatten().map(pack::inflated_size).sum::<u64>();
            applied.extend(entries);
            if entry.entry_type != EntryType::EntryNormal {
                members = true;
                self.change_conf(view.as_ref().unwrap_or(&self.core.head).clone(), entry.index);
            }
            let standing = &mut self.node.mut_store().standing;
            (standing.index, standing.term) = (entry.index, entry.term);
            self.settle(&entry, &mut replies);
            if let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == entry.term)
                && !std::mem::replace(&mut leading.ready, true)
            {
                // Renew all leases, because this member does not know their remaining time.
                self.core = Core::new(self.core.head.clone(), now);
            }
        }
        if !applied.is_empty() {
            self.show(view.unwrap_or_else(|| self.core.head.clone()), &applied, batches, in_packs);
        }
        let index = self.node.store().standing.index;
        replies.into_iter().for_each(|(caller, reply)| self.send_reply(caller, reply, index));
        let needed = self.needed();
        self.node.mut_store().trim(needed);
        if members && self.is_removed() {
            self.step_down();
        }
    }

    /// Calls `read` while the store of a member that was just opened shows all of its log, and then closes it.
    ///
    /// The commit index reaches the disk only with the next entry, so the last writes may have been acknowledged
    /// although this member does not know that. The directory stays as it is: the others may yet replace those entries.
    pub fn read_whole_log<T>(mut self, read: impl FnOnce() -> T) -> Result<T, Error> {
        let result = self.show_unapplied().map(|()| read());
        self.finish();
        result
    }

    fn show_unapplied(&mut self) -> Result<(), Error> {
        let malformed = || Error::History("the end of the replicated log is malformed".into());
        let first = self.node.store().standing.index + 1;
        let unapplied = self.node.raft.raft_log.entries(first, None, GetEntriesContext::empty(false));
        for entry in unapplied.map_err(|_| malformed())? {
            let entries = self.replay(&entry, &mut Vec::new()).ok_or_else(malformed)?;
            self.locate(&entry, &entries);
        }
        let positions = self.shared.segments.positions().clone();
        self.shared.replace(self.core.head.clone(), positions);
        Ok(())
    }

    /// Applies an entry that this member has not sequenced.
    fn replay(&mut self, entry: &RaftEntry, batches: &mut Vec<Arc<Batch>>) -> Option<Vec<Entry>> {
        let entries = decode(entry)?;
        let Some(first) = entries.first() else { return Some(entries) };
        let new = if first.is_written_off() && !self.renewals.is_empty() {
            self.core.head = View::clone(&self.renewals.logged_view(&self.shared));
            &entries[..]
        } else {
            entries.strip_prefix(&self.renewals.visible(&self.shared)[..])?
        };
        for entry in new {
            batches.extend(self.core.head.replay(entry)?);
        }
        Some(entries)
    }

    fn show(&mut self, view: View, applied: &[Entry], batches: Vec<Arc<Batch>>, in_packs: u64) {
        self.shared.sequence.store(self.log.end().next_seq.saturating_sub(1), Ordering::Relaxed);
        if applied.iter().any(Entry::is_written_off) {
            let positions = self.shared.segments.positions().clone();
            self.shared.replace(view, positions);
        } else {
            self.shared.show(view, batches);
        }
        self.upkeep.committed(applied, in_packs, &self.shared, &self.log);
    }

    /// Records the log positions of an entry's revisions.
    fn locate(&mut self, logged: &RaftEntry, entries: &[Entry]) {
        let records = parts(carried(logged)).flatten().zip(self.node.store().positions(logged.index));
        let located = records.flat_map(|(part, position)| std::iter::repeat_n(position, pack::count(part)));
        let mut positions = self.shared.segments.positions();
        for (entry, position) in entries.iter().zip(located) {
            if entry.creates_revision() {
                positions.push(entry.revision, *position);
            }
        }
    }

    /// Resolves the replies that this member sequenced at this index as leader, now that the committed entry
    /// is known.
    fn settle(&mut self, entry: &RaftEntry, replies: &mut Vec<(Caller, ReplyResult)>) {
        while let Some(outcome) = self.outcomes.pop_front_if(|outcome| outcome.index <= entry.index) {
            let counts = outcome.index == entry.index && outcome.term == entry.term;
            for (caller, reply) in outcome.replies {
                replies.push((caller, if counts { reply } else { Err(Error::LeaderChanged) }));
            }
        }
    }

    fn change_conf(&mut self, view: View, index: u64) {
        let conf = &self.node.store().standing.conf;
        let change = members::conf_change(conf, &member::of(&view));
        if change.is_none() && conf.voters_outgoing.is_empty() {
            return;
        }
        // An empty change leaves joint consensus.
        match self.node.apply_conf_change(&change.unwrap_or_default()) {
            Ok(conf) => {
                self.node.mut_store().standing.conf = conf;
                self.conf_index = index;
                // Removed members learn of their removal from members that applied it, so the commit index
                // must survive a crash.
                if let Err((failed @ AppendError::Broken(..), _)) =
                    self.log.append_raft(Vec::new(), &self.node.raft.hard_state())
                {
                    self.end(failed.into());
                }
            }
            Err(error) => self.end(Error::History(format!("changing the members: {error}").into())),
        }
        self.steady();
    }

    /// Whether this member has been removed. It keeps running until another member dismisses it, because its
    /// vote may be needed until the others know that the removal is committed.
    pub(super) fn is_removed(&self) -> bool {
        self.node.raft.prs().get(self.id).is_none()
            && self.shared.view.load().settings.get(&member::removed_key(self.id)).is_some()
    }

    /// Whether the votes of removed members are no longer needed, because a majority knows of their removal.
    pub(super) fn may_dismiss(&self) -> bool {
        let (progress, voters) = (self.node.raft.prs(), &self.node.store().standing.conf.voters);
        let knows = |id: &&u64| {
            let knows_change = |other: &raft::Progress| other.committed_index >= self.conf_index;
            **id == self.id || progress.get(**id).is_some_and(knows_change)
        };
        let leads = self.leading.as_ref().is_some_and(|leading| leading.ready);
        leads && voters.iter().filter(knows).count() > voters.len() / 2
    }

    fn step_down(&mut self) {
        if self.node.raft.state == StateRole::Leader {
            if let Some(to) = self.successor() {
                self.node.raft.send_timeout_now(to);
            }
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, 0);
            self.steady();
        }
    }

    /// Replaces the whole state with another member's snapshot.
    fn install(&mut self, metadata: &SnapshotMetadata, now: Duration) -> Result<(), AppendError> {
        let broken =
            |what: &'static str| AppendError::Broken(what, std::io::Error::other("the snapshot is missing"));
        let incoming = self.incoming.take().ok_or_else(|| broken("installing a snapshot"))?;
        let installed = self.install_from(&incoming, metadata, now);
        if installed.is_err() {
            self.incoming = Some(incoming);
        }
        installed
    }

    fn install_from(
        &mut self,
        incoming: &super::IncomingSnapshot,
        metadata: &SnapshotMetadata,
        now: Duration,
    ) -> Result<(), AppendError> {
        let Some((view, _)) = incoming.content() else {
            return Err(AppendError::Broken(
                "installing a snapshot",
                std::io::Error::other("the snapshot is incomplete"),
            ));
        };
        self.upkeep.abandon();
        let mut positions = Positions::default();
        for piece in incoming.pieces() {
            for position in self.log.append_kept(piece)? {
                positions.push(incoming.first, position);
            }
        }
        let conf = metadata.get_conf_state().clone();
        let hard = self.node.raft.hard_state();
        let standing = AppliedState { index: metadata.index, term: metadata.term, conf, hard };
        let end = self.log.end();
        let content =
            Content { view: view.clone(), positions: positions.clone(), end, raft: Some(standing.clone()) };
        let write = || {
            let mut snapshot =
                SnapshotWriter::begin(&*self.disk, &self.log.spares, content, self.shared.cluster_id)?;
            while !snapshot.step(&*self.disk)? {}
            Ok(snapshot)
        };
        let snapshot = write().map_err(|error| {
            let doing = "writing a snapshot from another member";
            if no_space(&error) {
                self.log.spares.remove_all(&*self.disk);
                AppendError::NoSpace
            } else if linux::disk::is_out_of_descriptors(&error) {
                // Any client can exhaust the file descriptors by connecting, and the condition is temporary.
                tracing::error!(%error, "{doing}");
                AppendError::NoSpace
            } else {
                AppendError::Broken(doing, error)
            }
        })?;
        let keep = positions.list.front().map_or(end.position, |first| *first.min(&end.position)).segment();
        let mut view = view.clone().loaded();
        // If only empty entries are between the two states, the visible renewals follow this one too.
        if view.revision == self.renewals.logged_view(&self.shared).revision {
            positions.unlogged = self.renewals.visible(&self.shared);
        }
        self.renewals.resume(&mut view, &positions.unlogged);
        self.renewal_state.forgotten_through = Some(standing.index);
        self.shared.replace(view.clone(), positions);
        self.core.reset(view, now);
        self.upkeep.replaced(&snapshot, keep, &self.shared, &self.log);
        self.conf_index = standing.index;
        self.node.mut_store().replace(standing);
        // Whether these were committed can no longer be determined.
        for outcome in std::mem::take(&mut self.outcomes) {
            outcome
                .replies
                .into_iter()
                .for_each(|(caller, _)| self.send_reply(caller, Err(Error::Timeout), 0));
        }
        Ok(())
    }
}
