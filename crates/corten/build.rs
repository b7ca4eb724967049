//! Linker settings. They are here because `cargo install` does not read `.cargo/config.toml`.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    link_allocator_settings();
    fold_identical_functions();
}

/// jemalloc reads its settings from a weak symbol. It is defined in C, since exporting a symbol from Rust is
/// `unsafe`, and linked as an object file, since the linker does not search archives to override a weak
/// symbol.
fn link_allocator_settings() {
    println!("cargo::rerun-if-changed=malloc_conf.c");
    for object in cc::Build::new().file("malloc_conf.c").compile_intermediates() {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
}

/// Each crate has its own copy of the code that decodes, drops and compares shared types, which is a third of
/// the binary. No code here relies on distinct functions having distinct addresses. Only `rust-lld` can fold
/// them. It is the default linker only on x86-64, and distributions' toolchains omit it.
fn fold_identical_functions() {
    let variable = |name| std::env::var(name).unwrap_or_default();
    if variable("OPT_LEVEL") == "0" {
        return;
    }
    let libraries = Command::new(variable("RUSTC")).args(["--print", "target-libdir"]).output();
    let libraries = libraries.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).unwrap_or_default();
    let linkers = Path::new(libraries.trim()).with_file_name("bin/gcc-ld");
    let mut flags = match variable("TARGET").as_str() {
        _ if !linkers.join("ld.lld").exists() => return,
        "x86_64-unknown-linux-gnu" => Vec::new(),
        "aarch64-unknown-linux-gnu" => vec![format!("-B{}", linkers.display()), "-fuse-ld=lld".to_owned()],
        _ => return,
    };
    flags.push("-Wl,--icf=all".to_owned());
    flags.iter().for_each(|flag| println!("cargo::rustc-link-arg-bins={flag}"));
}
