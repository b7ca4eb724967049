//! What a server and a peer both do in a rotation: get the new keys, pass them on, use them, and report that.

use std::path::PathBuf;

use anyhow::{Context, Result};
use replication::rotation_record::{Phase, Rotation};

use super::envelope::{Envelope, OneTimeKey};
use super::ledger::{Ledger, Part, Report};
use super::new_keys::NewKeys;

/// The running parts of a machine that use the keys of one [`Part`].
pub(super) trait KeyUser {
    const PART: Part;

    fn generate(&self, rotation: &Rotation) -> Result<NewKeys>;

    /// Installs the keys for the rotation's phase, and loads them.
    fn enter_phase(&mut self, rotation: &Rotation, keys: &NewKeys) -> Result<()>;

    /// Why the phase that was entered is not finished yet.
    fn obstacle(&self, _rotation: &Rotation) -> Result<Option<String>> {
        Ok(None)
    }

    /// Is called after each change of the record.
    fn show(&mut self, _rotation: Option<&Rotation>) {}
}

struct Participant<U> {
    user: U,
    ledger: Ledger,
    pki: PathBuf,
    one_time_key: Option<OneTimeKey>,
    /// The rotation's ID and the phase that this process has entered, and whether it has finished that.
    progress: Option<(String, Phase, bool)>,
}

/// Never returns.
pub(super) async fn run<U: KeyUser>(user: U, ledger: Ledger, pki: PathBuf) {
    let mut participant = Participant { user, ledger, pki, one_time_key: None, progress: None };
    let mut last_error = None;
    loop {
        let changes = participant.ledger.changes();
        let stepped = participant.step().await.map_err(|error| format!("{error:#}"));
        let error = stepped.clone().err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!("rotating keys: {error}");
        }
        last_error = error;
        changes.wait(stepped != Ok(false)).await;
    }
}

impl<U: KeyUser> Participant<U> {
    /// Returns whether a rotation is in progress.
    async fn step(&mut self) -> Result<bool> {
        let rotation = self.ledger.rotation()?.map(|(rotation, _)| rotation);
        self.user.show(rotation.as_ref());
        let Some(rotation) = rotation else {
            self.one_time_key = None;
            return NewKeys::remove(&self.pki, U::PART).map(|()| false);
        };
        let mut others = self.ledger.participants(&rotation, U::PART);
        if !others.contains(&self.ledger.own_name) {
            return Ok(true);
        }
        others.retain(|name| *name != self.ledger.own_name);
        let mut report = Report { rotation: rotation.id.clone(), ..Report::default() };
        match self.obtain_keys(&rotation, &others) {
            Ok(Some(keys)) => {
                self.pass_on(&rotation, &keys, &others).await?;
                report.has_keys = true;
                report.obstacle =
                    self.use_keys(&rotation, &keys).unwrap_or_else(|error| Some(format!("{error:#}")));
                report.finished = report.obstacle.is_none().then_some(rotation.phase);
            }
            Ok(None) => report.recipient = self.one_time_key.as_ref().map(|key| key.public.clone()),
            Err(error) => report.obstacle = Some(format!("{error:#}")),
        }
        self.ledger.put_report(U::PART, &report).await.map(|()| true)
    }

    /// `None` while this machine waits for an envelope.
    fn obtain_keys(&mut self, rotation: &Rotation, others: &[String]) -> Result<Option<NewKeys>> {
        if let Some(keys) = NewKeys::load(&self.pki, U::PART, &rotation.id)? {
            return Ok(Some(keys));
        }
        let (ledger, name) = (&self.ledger, &self.ledger.own_name);
        let has_keys = |other: &String| ledger.report(rotation, U::PART, other).is_some_and(|it| it.has_keys);
        if rotation.phase == Phase::Prepare && rotation.origin == *name && !others.iter().any(has_keys) {
            let keys = NewKeys { rotation: rotation.id.clone(), ..self.user.generate(rotation)? };
            return keys.save(&self.pki, U::PART).map(|()| Some(keys));
        }
        let envelope = self.one_time_key.as_ref().and_then(|key| ledger.envelope(U::PART, name, &key.public));
        let opened = envelope.and_then(|envelope| self.one_time_key.take()?.open(&envelope));
        if let Some(keys) = opened.and_then(|text| NewKeys::parse(&text, &rotation.id)) {
            return keys.save(&self.pki, U::PART).map(|()| Some(keys));
        }
        if self.one_time_key.is_none() {
            self.one_time_key = Some(OneTimeKey::generate().context("generating a key")?);
        }
        Ok(None)
    }

    async fn pass_on(&mut self, rotation: &Rotation, keys: &NewKeys, others: &[String]) -> Result<()> {
        for name in others {
            let recipient = self.ledger.report(rotation, U::PART, name).and_then(|report| report.recipient);
            let Some(recipient) = recipient.filter(|key| self.ledger.envelope(U::PART, name, key).is_none())
            else {
                continue;
            };
            if let Some(envelope) = Envelope::seal(&recipient, serde_json::to_vec(keys)?) {
                self.ledger.put_envelope(U::PART, name, &envelope).await?;
            }
        }
        Ok(())
    }

    /// Returns the obstacle, if the phase is not finished.
    fn use_keys(&mut self, rotation: &Rotation, keys: &NewKeys) -> Result<Option<String>> {
        match &self.progress {
            Some((id, phase, true)) if (id, *phase) == (&rotation.id, rotation.phase) => return Ok(None),
            Some((id, phase, false)) if (id, *phase) == (&rotation.id, rotation.phase) => {}
            _ => self.user.enter_phase(rotation, keys)?,
        }
        let obstacle = self.user.obstacle(rotation).unwrap_or_else(|error| Some(format!("{error:#}")));
        self.progress = Some((rotation.id.clone(), rotation.phase, obstacle.is_none()));
        Ok(obstacle)
    }
}

/// Whether certificates are issued in this phase although they are not due. Under a new CA, they are due.
pub(super) fn reissues(rotation: &Rotation) -> bool {
    rotation.phase == Phase::Renew && rotation.scope.certificates && !rotation.scope.ca
}
