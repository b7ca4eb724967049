//! Joining with a token that a person has chosen: the settings `token` and `agent-token`.
//!
//! The machine and a server prove to each other that they know it ([`exchange`]). The machine then gets a short-lived
//! token like those of `corten token create`, and joins as with any of these.
//!
//! **Invariants.** The chosen token is never sent. Nothing that is sent lets anyone test guesses offline. Each server
//! decides by its own settings, so neither the store nor a snapshot has the token, and no restore changes it.

pub mod client;
mod exchange;
pub mod gate;
mod guess_limit;
#[cfg(test)]
mod tests;

use anyhow::Result;
use machine::certificates::succession::read_or_empty;
use pki::bundle;
use settings::Directory;
use settings::problems::{Problem, Problems};
use settings::tokens::{NAMED_CAS, Tokens, names_ca};

/// Below this, the limit on guesses does not protect a token that is made of words.
const SAFE_LENGTH: usize = 16;

/// Call it on a server before the CA may be renewed.
pub fn keep_named_cas(directory: &Directory, tokens: &Tokens) -> Result<()> {
    let file = directory.pki().join(NAMED_CAS);
    for hash in tokens.chosen().filter_map(|(_, token)| token.ca_hash) {
        let (kept, own) = (read_or_empty(&file)?, read_or_empty(&directory.authority())?);
        if named(&kept, &hash).is_none()
            && let Some(ca) = named(&own, &hash)
        {
            pki::file::write_file(&file, format!("{kept}{ca}").as_bytes(), 0o644)?;
        }
    }
    Ok(())
}

/// The certificate of a bundle that has this hash.
fn named(all: &str, hash: &str) -> Option<String> {
    let is_named = |ca: &String| {
        pki::identity::certificates(ca).is_ok_and(|all| all.iter().any(|der| names_ca(hash, der)))
    };
    bundle::split(all).into_iter().find(is_named)
}

/// Reports a server's tokens that are retired or easy to guess.
pub fn report_problems(directory: &Directory, tokens: &Tokens) -> Result<()> {
    for (key, token) in tokens.chosen() {
        let message = if token.is_retired(&directory.pki())? {
            "it admits no machine, because it is from before the CA was replaced".to_owned()
        } else if token.password.chars().count() < SAFE_LENGTH {
            format!("it has fewer than {SAFE_LENGTH} characters, and a client that guesses it can join")
        } else {
            continue;
        };
        let remedy = format!(
            "set a new {key} on each server, such as the output of openssl rand -hex 16, and run corten restart{}",
            directory.as_flag()
        );
        Problems::of(directory).report(&Problem::warning(key, message, remedy));
    }
    Ok(())
}

/// Ends this server's tokens when the CA is replaced: a removed server knows them, and would get the new key.
pub fn retire(directory: &Directory) -> Result<()> {
    let tokens = Tokens::load(&directory.tokens())?;
    tokens.retire(&directory.pki())?;
    report_problems(directory, &tokens)
}
