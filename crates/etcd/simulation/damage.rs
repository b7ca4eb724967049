//! Damage that reaches the end of a stopped member's log.
//!
//! **Rule.** The store refuses the directory, or nothing in it is lost.

use etcd::disk::{Disk, SimDisk};
use etcd::{Backup, END_MARK, OpenError};

use crate::random::Random;

/// The size of a segment's header. Damage to it is always noticed.
const HEADER: u64 = 64;

/// Checks the rule on a damaged copy of the disk. Returns the refusal, if there is one.
pub fn damage_log_end(disk: &SimDisk, random: &mut Random) -> Result<Option<OpenError>, String> {
    let damage = |random: &mut Random| {
        // The kernel's write-back, which the end mark of a killed process depends on.
        disk.open(END_MARK)?.sync()?;
        let copy = disk.fork(0);
        let last = copy.list()?.into_iter().rfind(|name| name.starts_with("log-")).unwrap_or_default();
        let file = copy.open(&last)?;
        let size = file.size()?;
        let from = HEADER + random.below(size - HEADER) / (1 + random.below(8));
        match random.below(4) {
            0 => file.write_at(from, &vec![0; (size - from) as usize])?,
            1 => file.write_at(from, &(from..size).map(|_| random.next() as u8).collect::<Vec<_>>())?,
            2 => file.truncate(from)?,
            _ => copy.remove(&last)?,
        }
        std::io::Result::Ok(copy)
    };
    let damaged = damage(random).map_err(|error| format!("damaging the log: {error}"))?;
    // A backup has the whole log, also the entries that are not known to be committed.
    let content = |disk: &SimDisk| Backup::of_directory(disk).map(Iterator::collect::<Vec<_>>);
    let whole = content(disk).map_err(|error| format!("an intact log is refused: {error}"))?;
    match content(&damaged) {
        Ok(rest) if rest == whole => Ok(None),
        Ok(_) => Err("a log with a damaged end is accepted, and writes are lost".into()),
        Err(refusal) => Ok(Some(refusal)),
    }
}
