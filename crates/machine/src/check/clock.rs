//! Checks the system clock, on which the validity of certificates and tokens depends.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use jiff::Timestamp;
use pki::plan::parse_certificate;
use settings::Directory;

use super::{Finding, Target};

const SUBJECT: &str = "clock";
/// The start of 2026, before this program was written: an earlier clock has not been set.
const EARLIEST: Timestamp = Timestamp::constant(1_767_225_600, 0);
/// `timedatectl` may have to start a service. The check does not wait long for that.
const TIMEOUT: Duration = Duration::from_millis(600);

pub async fn examine(target: Target<'_>) -> Finding {
    // During a boot the clock is often not synchronized yet.
    let is_synchronized = if target.is_quick { None } else { is_synchronized().await };
    let valid_from = certificates_valid_from(target.directory);
    finding(Timestamp::now(), valid_from, is_synchronized)
}

/// `None` if systemd does not report it.
async fn is_synchronized() -> Option<bool> {
    if Path::new("/run/systemd/timesync/synchronized").exists() {
        return Some(true);
    }
    if !Path::new("/run/systemd/system").exists() {
        return None;
    }
    let mut command = linux::program::command("timedatectl");
    command.args(["show", "--property=NTPSynchronized", "--value"]).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(TIMEOUT, command.output()).await.ok()?.ok()?.stdout.trim_ascii() {
        b"yes" => Some(true),
        b"no" => Some(false),
        _ => None,
    }
}

/// The latest `notBefore` of the readable certificates.
fn certificates_valid_from(directory: &Directory) -> Option<Timestamp> {
    let files = directory.pki().read_dir().ok()?.flatten().map(|entry| entry.path());
    let certificates = files.filter(|path| path.extension().is_some_and(|it| it == "crt" || it == "pem"));
    let starts = certificates
        .filter_map(|path| Some(parse_certificate(&std::fs::read_to_string(path).ok()?)?.not_before));
    Timestamp::from_second(starts.max()?).ok()
}

fn finding(now: Timestamp, valid_from: Option<Timestamp>, is_synchronized: Option<bool>) -> Finding {
    const REMEDY: &str = "set it with `sudo timedatectl set-ntp true`, or install chrony";
    let time = now.strftime("%Y-%m-%d %H:%M:%S UTC");
    match (valid_from, is_synchronized) {
        (Some(start), _) if now < start => {
            let message = format!("it is {time}, before the cluster's certificates become valid at {start}");
            Finding::error(
                SUBJECT,
                message,
                format!("{REMEDY}; if it is right, restart the cluster to renew them"),
            )
        }
        _ if now < EARLIEST => Finding::warning(
            SUBJECT,
            format!("it is {time}, so the certificates of registries are not valid yet"),
            REMEDY,
        ),
        (_, Some(false)) => Finding::warning(
            SUBJECT,
            "it is not synchronized; if it drifts, certificates and tokens are refused",
            REMEDY,
        ),
        (_, Some(true)) => Finding::ok(SUBJECT, format!("{time}, synchronized")),
        (_, None) => Finding::ok(SUBJECT, format!("{time}; whether it is synchronized is unknown")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::assert_findings;

    #[test]
    fn unset_early_and_unsynchronized() {
        let year = |year: u32| format!("{year}-01-01T00:00:00Z").parse::<Timestamp>().unwrap();
        for (now, valid_from, is_synchronized, expect) in [
            (2030, Some(2029), Some(true), "ok: clock: 2030-01-01 00:00:00 UTC, synchronized"),
            (2030, None, None, "ok: clock"),
            (2030, None, Some(false), "warning: clock: it is not synchronized"),
            (
                2030,
                Some(2031),
                Some(true),
                "error: clock: it is 2030-01-01 00:00:00 UTC, before the cluster's",
            ),
            (1970, None, None, "warning: clock: it is 1970"),
        ] {
            assert_findings(&[finding(year(now), valid_from.map(year), is_synchronized)], &[expect]);
        }
    }
}
