//! `kubectl logs`, `exec` and `cp`.

use std::time::Duration;

use anyhow::Result;

use super::cluster::{Client, path};
use super::inputs::Files;
use super::run::{Run, Size, expect};
use crate::bench::nodes::cluster::retry;
use crate::run::{command, output, remove_directory};

pub fn logs(run: &mut Run) -> Result<()> {
    // The larger log is just below the size at which it would be rotated.
    let ((client, _cluster), lines) = (Client::real(run)?, 12_000 * run.scale);
    let (among, all) = (Size::among(lines, "lines"), Size::of(lines, "lines"));
    let print = |count: usize, word: &str| {
        format!(
            "awk 'BEGIN {{ for (i = 0; i < {count}; i++) print \"{word}\", i, substr(\"GET /api/v2/orders/items?page=1\", 1, rand() * 32) }}'"
        )
    };
    client.start_pod("writer", &format!("{}; sleep 1000000", print(lines - 100, "early")))?;
    retry(|| expect(&client.kubectl("logs writer")?, "early ", lines - 100))?;
    // The flag's time has whole seconds.
    std::thread::sleep(Duration::from_secs(1));
    let since = output(&mut command("date", &["--utc", "+%FT%TZ"]))?;
    client.exec("writer", &format!("{} > /proc/1/fd/1", print(100, "late")))?;
    retry(|| expect(&client.kubectl("logs writer")?, "late ", 100))?;
    run.output("`kubectl logs`", &all, || client.kubectl("logs writer"), ("\n", lines))?;
    run.output(
        "`kubectl logs --tail=100`",
        &among,
        || client.kubectl("logs writer --tail=100"),
        ("late ", 100),
    )?;
    let recent = || client.kubectl(&format!("logs writer --since-time={since}"));
    run.output("`kubectl logs --since-time`, 100 lines", &among, recent, ("\n", 100))
}

pub fn exec_and_copy(run: &mut Run) -> Result<()> {
    let ((client, _cluster), files, scale) = (Client::real(run)?, Files::load()?, run.scale);
    client.start_pod("target", "sleep 1000000")?;
    let (size, bytes) = (Size::of(5 * scale, "MB"), 5_000_000 * scale);
    run.repeat("`kubectl exec`, output", &size, |watch| {
        let printed = watch.time(|| {
            client.exec("target", &format!("dd if=/dev/zero bs=100000 count={}", bytes / 100_000))
        })?;
        anyhow::ensure!(printed.len() == bytes, "{} bytes have arrived", printed.len());
        Ok(())
    })?;
    std::fs::write(path("input"), vec![b'x'; bytes])?;
    let count_input = || {
        output(client.command("kubectl exec -i target -- wc -c").stdin(std::fs::File::open(path("input"))?))
    };
    run.output("`kubectl exec`, input", &size, count_input, (&bytes.to_string(), 1))?;
    for (name, size, count, mean_bytes) in [
        ("small", Size::of(500 * scale, "files"), 500 * scale, 2000),
        ("large", size.clone(), 10 * scale, 500_000),
    ] {
        files.write(&path(name), count, mean_bytes)?;
        run.repeat("`kubectl cp` to a pod", &size, |watch| {
            client.exec("target", "rm -rf /copy")?;
            watch.time(|| client.kubectl(&format!("cp {name} target:/copy"))).map(drop)
        })?;
        // This checks both directions.
        run.repeat("`kubectl cp` from a pod", &size, |watch| {
            remove_directory(&path("copy"))?;
            watch.time(|| client.kubectl("cp target:/copy copy")).map(drop)
        })?;
        output(command("diff", &["-rq", name, "copy"]).current_dir(path("")))?;
    }
    Ok(())
}
