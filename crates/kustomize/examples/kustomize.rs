//! Prints the objects of a kustomization, without the rest of kubectl.

use std::process::ExitCode;

fn main() -> ExitCode {
    let target = std::env::args().nth(1).unwrap_or_else(|| ".".to_owned());
    match kustomize::build(&target, &kustomize::Options::default(), &kustomize::LocalFiles) {
        Ok(objects) => print!("{}", kustomize::to_yaml(&objects)),
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
