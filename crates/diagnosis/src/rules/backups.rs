//! Backups of a Corten cluster that have failed, are partial or are old.

use crate::backup_record::{BackupRecord, NAME, NAMESPACE, Reason};
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::CONFIG_MAPS;
use crate::snapshot::{Read, Response};
use crate::view::View;

/// Few users may read it, so a failure is not reported.
pub fn record<'a>(view: &View<'a>) -> Option<&'a BackupRecord> {
    match view.optional(|| view.read(Read::BackupRecord))? {
        Response::BackupRecord(record) => Some(record),
        _ => None,
    }
}

pub fn examine(view: &View) -> Vec<Problem> {
    let findings = record(view).map(|record| record.findings(view.now)).unwrap_or_default();
    let problems = findings.into_iter().map(|finding| {
        let cause = match finding.reason {
            Reason::Failed => Cause::BackupFailed,
            Reason::Partial => Cause::BackupPartial,
            Reason::Old => Cause::BackupOld,
            Reason::Retention => Cause::BackupRetention,
            Reason::Verify => Cause::BackupVerify,
        };
        let object = ObjectRef::new(&CONFIG_MAPS, NAMESPACE, NAME);
        let mut problem =
            Problem::new(cause, object, "records the backups", finding.summary).fix(finding.fix);
        problem.severity = finding.severity;
        problem.fix.machine = finding.command.is_some().then_some(finding.machine);
        problem.fix.command = finding.command;
        problem
    });
    problems.collect()
}
