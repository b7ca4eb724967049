//! Runs comparison cases against the cluster of `KUBECONFIG`, which may be upstream's:
//! `compare UPSTREAM_KUBECTL OUR_KUBECTL FILE_OR_DIRECTORY...`.

#[path = "../tests/comparison/mod.rs"]
mod comparison;

use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let ([upstream, ours, cases @ ..], Some(kubeconfig)) = (&arguments[..], std::env::var_os("KUBECONFIG"))
    else {
        eprintln!("usage: KUBECONFIG=FILE compare UPSTREAM_KUBECTL OUR_KUBECTL FILE_OR_DIRECTORY...");
        return ExitCode::FAILURE;
    };
    let comparison = comparison::Comparison {
        upstream: upstream.clone(),
        ours: ours.clone(),
        kubeconfig: kubeconfig.into(),
    };
    let mut report = comparison::Report::default();
    for path in cases {
        let files = if path.is_dir() { comparison::case_files(path) } else { vec![path.clone()] };
        files.iter().for_each(|file| comparison.run_file(file, &mut report));
    }
    report.differences.iter().for_each(|difference| println!("{difference}"));
    println!(
        "{} compared, {} differ, {} left out",
        report.compared,
        report.differences.len(),
        report.left_out
    );
    if report.differences.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
