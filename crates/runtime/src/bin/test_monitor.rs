//! The monitor as a program of its own, for this crate's tests.

fn main() -> std::process::ExitCode {
    runtime::monitor::main(std::env::args_os().skip(1))
}
