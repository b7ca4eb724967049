//! kubectl without the rest of Corten, which builds much faster: `cargo run -p kubectl --example kubectl -- get pods`.

fn main() -> std::process::ExitCode {
    kubectl::run(std::env::args_os().skip(1).collect(), None)
}
