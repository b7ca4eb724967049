//! Links the packaged program: without symbols, and with the functions that a node runs side by side. The kernel maps
//! and reads 64 KiB or more at a time, so scattered among the others they would keep most of the program resident.
//!
//! `functions.txt` lists them, and `cargo xtask order` ([`training`]) writes it. A symbol has hashes that change with
//! the target and with every dependency, so the list has a digest of each function's plain name, and a first link finds
//! the symbols. A function that the list lacks costs memory, and nothing else.

mod training;

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use sha2::{Digest as _, Sha256};

use crate::run::{command, output, root, run as execute, step, target};

const LIST: &str = "xtask/src/function_order/functions.txt";
/// The training machine needs no systemd, but most nodes use it for each pod.
const UNTRAINED_CRATES: [&str; 3] = ["systemd::", "zbus::", "zvariant::"];

/// A Rust function of a linked program.
struct Function {
    address: u64,
    symbol: String,
}

impl Function {
    fn name(&self) -> String {
        format!("{:#}", rustc_demangle::demangle(&self.symbol))
    }

    /// Each crate has its own copy of a generic function, and only the symbol's end names that crate.
    fn digest(&self) -> String {
        let symbol = self.symbol.split('.').next().unwrap_or_default();
        let last_crate = symbol.rmatch_indices("Cs").find_map(|(start, _)| {
            let text = symbol[start..].split_once('_')?.1;
            let name = text.trim_start_matches(|c: char| c.is_ascii_digit());
            (text.strip_suffix(name)?.parse() == Ok(name.len())).then_some(name)
        });
        hex::encode(&Sha256::digest(format!("{} {}", self.name(), last_crate.unwrap_or_default()))[..4])
    }
}

fn functions(program: &Path) -> Result<Vec<Function>> {
    Ok(parse_symbols(&output(command("nm", &["--defined-only"]).arg(program).env("LC_ALL", "C"))?))
}

fn parse_symbols(listing: &str) -> Vec<Function> {
    let function = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [address, "t" | "T", symbol] if rustc_demangle::try_demangle(symbol).is_ok() => {
            Some(Function { address: u64::from_str_radix(address, 16).ok()?, symbol: symbol.to_owned() })
        }
        _ => None,
    };
    let mut all = Vec::from_iter(listing.lines().filter_map(function));
    all.sort_by_key(|function| function.address);
    all
}

/// The listed symbols, one to a line: group after group, and within a group in the linker's own order.
fn symbol_order(list: &str, functions: &[Function]) -> String {
    let (mut groups, mut count) = (HashMap::new(), 0);
    for line in list.lines() {
        if line.starts_with('#') {
            count += 1;
        } else {
            groups.extend(line.split(' ').map(|digest| (digest, count)));
        }
    }
    let group = |function: &Function| {
        let name = function.name();
        let is_untrained = UNTRAINED_CRATES.iter().any(|path| name.trim_start_matches('<').starts_with(path));
        groups.get(function.digest().as_str()).copied().or(is_untrained.then_some(count + 1))
    };
    let mut listed = Vec::from_iter(functions.iter().filter_map(|it| Some((group(it)?, &it.symbol))));
    listed.sort_by_key(|(group, _)| *group);
    listed.into_iter().map(|(_, symbol)| format!("{symbol}\n")).collect()
}

fn order_of(program: &Path) -> Result<String> {
    let list = std::fs::read_to_string(root().join(LIST)).with_context(|| format!("reading {LIST}"))?;
    Ok(symbol_order(&list, &functions(program)?))
}

/// The compiler's flags for the second link of `program`. Only lld takes an order.
fn final_flags(program: &Path) -> Result<Vec<String>> {
    let mut flags = vec!["-Cstrip=symbols".to_owned()];
    if output(command("readelf", &["--string-dump=.comment"]).arg(program))?.contains("Linker: LLD") {
        let order = order_of(program)?;
        // Cargo links again only if the flags change.
        let file = target().join(format!("function-order-{}", hex::encode(&Sha256::digest(&order)[..8])));
        std::fs::write(&file, order).with_context(|| format!("writing {}", file.display()))?;
        flags.push(format!("-Clink-arg=-Wl,--symbol-ordering-file={}", file.display()));
        // Most identical functions have been folded into another one.
        flags.push("-Clink-arg=-Wl,--no-warn-symbol-ordering".to_owned());
    } else {
        println!("    the linker is not rust-lld, so the program is larger, and needs more memory");
    }
    Ok(flags)
}

/// Builds `program`, with a second link in the profile `release`. `cargo` returns the command with this verb and all
/// options that select `corten`.
pub fn build(cargo: impl Fn(&str) -> Result<Command>, profile: &str, program: &Path) -> Result<()> {
    execute(&mut cargo("build")?)?;
    if profile != "release" {
        return Ok(());
    }
    let flags = final_flags(program)?;
    execute(cargo("rustc")?.args(["--bin", "corten", "--"]).args(flags))
}

/// `cargo xtask order`. `--print` only prints the linker's list for a program.
pub fn run(words: &[String]) -> Result<()> {
    let program = match words {
        [] => {
            step("build (release)", || {
                execute(&mut command("cargo", &["build", "--release", "-p", "corten"]))
            })?;
            target().join("release/corten")
        }
        [flag, file] if flag == "--program" => std::path::absolute(file)?,
        [flag, file] if flag == "--print" => return order_of(file.as_ref()).map(|order| print!("{order}")),
        _ => bail!("cargo xtask order takes --program FILE, --print FILE or nothing"),
    };
    std::fs::write(LIST, training::train(&program)?).with_context(|| format!("writing {LIST}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a::f::<u8>`, as the crate `user` has compiled it.
    fn generic(hash: &str, user: &str) -> Function {
        Function { address: 0, symbol: format!("_RINvCs{hash}_1a1fhECs{hash}_{}{user}", user.len()) }
    }

    #[test]
    fn a_digest_outlasts_hashes_and_tells_copies_apart() {
        let digest = generic("1Cs2", "kubelet").digest();
        assert_eq!(generic("1Cs2", "kubelet").name(), "a::f::<u8>");
        assert_eq!(generic("abcd", "kubelet").digest(), digest);
        assert_ne!(generic("abcd", "kubectl").digest(), digest);
        let local = Function { address: 0, symbol: format!("{}.llvm.12", generic("7", "kubelet").symbol) };
        assert_eq!(local.digest(), digest);
    }

    #[test]
    fn listed_functions_are_ordered_by_group_and_then_by_address() {
        let symbol = |name: &str| format!("_RNvCs1_{}{name}1f", name.len());
        let names = ["late", "zbus", "cold", "idle", "also"];
        let lines =
            names.iter().zip(1..).map(|(name, address)| format!("{address:016x} t {}\n", symbol(name)));
        let all =
            parse_symbols(&format!("0009 T memcpy\n0010 r {}\n{}", symbol("data"), String::from_iter(lines)));
        assert_eq!(all.len(), names.len());
        let [late, idle, also] = [0, 3, 4].map(|index| all[index].digest());
        let order = symbol_order(&format!("# a\n{also} {idle} 00000000\n# b\n{late}\n"), &all);
        assert_eq!(Vec::from_iter(order.lines()), ["idle", "also", "late", "zbus"].map(symbol));
    }
}
