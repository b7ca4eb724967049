//! The traffic process alone.

fn main() -> std::process::ExitCode {
    traffic::process::main(std::env::args_os().skip(1))
}
