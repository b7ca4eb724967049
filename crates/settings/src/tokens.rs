//! The values of `token` and `agent-token`: their forms, and the files in which a server keeps them.
//!
//! **Invariant.** As the [secrets of S3](super::s3_secrets), they are never part of serialized settings, of `Debug`
//! output, of a message or of a service's unit. They are not in the store either, so no snapshot has them.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use go_compat::pem;
use pki::file::write_file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::s3_secrets::Secret;
use crate::join_token::{JoinToken, ca_hash};

pub const TOKEN_VARIABLE: &str = "CORTEN_TOKEN";
pub const AGENT_TOKEN_VARIABLE: &str = "CORTEN_AGENT_TOKEN";
/// Each secret flag with its environment variable.
pub const FLAGS: [(&str, &str); 2] = [("token", TOKEN_VARIABLE), ("agent-token", AGENT_TOKEN_VARIABLE)];

/// In `D/pki`: the hashes of the chosen tokens that were in use when the CA was replaced, as JSON. Its
/// extension keeps every copy of it private.
pub const RETIRED_TOKENS: &str = "retired-tokens.key";
/// In `D/pki`: the CA certificates whose hashes are in k3s's tokens. A renewal of the CA changes that hash.
pub const NAMED_CAS: &str = "ca-named.pem";

pub const MAX_BYTES: usize = 1024;
const FORMAT: u32 = 1;

/// Has neither `Debug` nor `Display`, so that the secret cannot get into a log by accident.
#[derive(Clone)]
pub enum Token {
    /// From `corten token create` or `k3s token create`. It is random, and names the cluster's CA.
    Generated(JoinToken),
    Chosen(ChosenToken),
}

/// A token that servers have as a setting. It may be guessable, so it is never sent.
#[derive(Clone)]
pub struct ChosenToken {
    pub password: String,
    /// `sha256:HEX`, from k3s's full form.
    pub ca_hash: Option<String>,
}

impl Token {
    /// Takes `ID.SECRET@sha256:HASH`, k3s's `K10HASH::USER:PASSWORD` and `K10HASH::ID.SECRET`, and any other text as
    /// a password. The errors never quote the text.
    pub fn parse(text: &str) -> Result<Token> {
        let text = text.trim();
        ensure!(text.len() <= MAX_BYTES, "a token may have {MAX_BYTES} bytes at most");
        ensure!(!text.is_empty() && !text.contains(char::is_control), "a token is one line of text");
        let chosen =
            |password: &str, ca_hash| Token::Chosen(ChosenToken { password: password.to_owned(), ca_hash });
        let Some((hash, credentials)) = text.strip_prefix("K10").and_then(|rest| rest.split_once("::"))
        else {
            return if text.contains("@sha256") {
                text.parse().map(Token::Generated)
            } else {
                Ok(chosen(text, None))
            };
        };
        const FORM: &str = "a token that begins with K10 must have k3s's form K10HASH::USER:PASSWORD";
        let is_hash = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        ensure!(is_hash || hash.is_empty(), "{FORM}, in which the hash has 64 digits");
        let hash = is_hash.then(|| format!("sha256:{}", hash.to_ascii_lowercase()));
        // k3s ignores the user too: the password decides what a machine may become.
        match credentials.split_once(':') {
            Some((_user, password)) if !password.is_empty() => Ok(chosen(password, hash)),
            _ => {
                let generated = hash.and_then(|hash| format!("{credentials}@{hash}").parse().ok());
                generated.map(Token::Generated).context(FORM)
            }
        }
    }

    pub fn chosen(self) -> Option<ChosenToken> {
        match self {
            Token::Chosen(token) => Some(token),
            Token::Generated(_) => None,
        }
    }
}

/// Whether a token's `sha256:HEX` names this certificate. Corten and kubeadm hash its key. k3s hashes the file of a
/// lone CA, and the root of a bundle.
pub fn names_ca(hash: &str, der: &[u8]) -> bool {
    let is_hash_of = |bytes: &[u8]| hash.strip_prefix("sha256:") == Some(&hex::encode(Sha256::digest(bytes)));
    ca_hash(der).as_deref() == Some(hash)
        || is_hash_of(pem::encode("CERTIFICATE", der).as_bytes())
        || is_hash_of(der)
}

/// The tokens with which a server admits machines, or with which a machine that has no settings yet is to join.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens {
    pub token: Option<Secret>,
    pub agent_token: Option<Secret>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TokensFile {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    agent_token: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct RetiredFile {
    sha256: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u32,
    #[serde(flatten)]
    content: T,
}

/// A file that is missing, or that this user may not read, is empty.
fn read<T: Default + DeserializeOwned>(path: &Path) -> Result<T> {
    let text = match std::fs::read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            return Ok(T::default());
        }
        text => text.with_context(|| format!("reading {}", path.display()))?,
    };
    let (path, remedy) = (path.display(), "remove it, and set a new token");
    // The parser's message may quote the content.
    let Versioned { format, content } =
        serde_json::from_slice(&text).map_err(|_| anyhow!("{path} is damaged: {remedy}"))?;
    ensure!(format == FORMAT, "{path} has format {format}, and this corten knows format {FORMAT}: {remedy}");
    Ok(content)
}

fn write(path: &Path, content: impl Serialize) -> Result<()> {
    let text = serde_json::to_string_pretty(&Versioned { format: FORMAT, content })?;
    write_file(path, format!("{text}\n").as_bytes(), 0o600)
}

impl Tokens {
    /// The value that this key sets, directly or through a file.
    pub(crate) fn by_key(&mut self, key: &str) -> Option<&mut Option<Secret>> {
        match key {
            "token" | "token-file" => Some(&mut self.token),
            "agent-token" | "agent-token-file" => Some(&mut self.agent_token),
            _ => None,
        }
    }

    /// `token` and `agent-token`, each with its key.
    pub fn chosen(&self) -> impl Iterator<Item = (&'static str, ChosenToken)> {
        [("token", &self.token), ("agent-token", &self.agent_token)]
            .into_iter()
            .filter_map(|(key, text)| Some((key, Token::parse(text.as_ref()?.expose()).ok()?.chosen()?)))
    }

    pub fn load(path: &Path) -> Result<Tokens> {
        let TokensFile { token, agent_token } = read(path)?;
        Ok(Tokens { token: token.map(Secret::from), agent_token: agent_token.map(Secret::from) })
    }

    pub fn save(&self, path: &Path) -> Result<()> {
        if *self == Tokens::default() {
            return match std::fs::remove_file(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.with_context(|| format!("removing {}", path.display())),
            };
        }
        let text = |secret: &Option<Secret>| secret.as_ref().map(|secret| secret.expose().to_owned());
        write(path, TokensFile { token: text(&self.token), agent_token: text(&self.agent_token) })
    }

    /// Ends these tokens for good. It can be repeated.
    pub fn retire(&self, pki: &Path) -> Result<()> {
        let path = pki.join(RETIRED_TOKENS);
        let mut retired: RetiredFile = read(&path)?;
        let before = retired.sha256.len();
        retired.sha256.extend(self.chosen().map(|(_, token)| token.hash()));
        if retired.sha256.len() == before { Ok(()) } else { write(&path, retired) }
    }
}

impl ChosenToken {
    fn hash(&self) -> String {
        hex::encode(Sha256::digest(&self.password))
    }

    pub fn is_retired(&self, pki: &Path) -> Result<bool> {
        Ok(read::<RetiredFile>(&pki.join(RETIRED_TOKENS))?.sha256.contains(&self.hash()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use proptest::prelude::*;

    use super::*;

    fn describe(text: &str) -> String {
        match Token::parse(text) {
            Ok(Token::Chosen(token)) => format!("chosen {} {:?}", token.password, token.ca_hash),
            Ok(Token::Generated(token)) => format!("generated {}", token.reveal()),
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn the_forms_of_a_token() {
        let (hash, bearer) = ("a1".repeat(32), "abcdef.0123456789abcdef");
        let generated = format!("generated {bearer}@sha256:{hash}");
        for (text, expect) in [
            (" my word: é@x\r\n".to_owned(), "chosen my word: é@x None".to_owned()),
            ("K10-is-my-word".into(), "chosen K10-is-my-word None".into()),
            ("K10:::word".into(), "chosen word None".into()),
            (
                format!("K10{}::server:a::b", hash.to_uppercase()),
                format!("chosen a::b Some(\"sha256:{hash}\")"),
            ),
            (format!("K10{hash}::{bearer}"), generated.clone()),
            (format!("{bearer}@sha256:{hash}"), generated),
        ] {
            assert_eq!(describe(&text), expect);
        }
        for (text, expect) in [
            ("K10abc::server:hunter2".to_owned(), "64 digits"),
            (format!("K10{hash}::hunter2"), "k3s's form"),
            (format!("K10{hash}::hunter2:"), "k3s's form"),
            (format!("{bearer}@sha256:hunter2"), "copy the whole line"),
            ("hunter2\nhunter2".into(), "one line"),
            ("hunter2".repeat(200), "1024 bytes"),
        ] {
            let error = describe(&text);
            assert!(error.contains(expect) && !error.contains("hunter2"), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_full_form_has_the_password_of_the_short_one(password in "[!-?A-Ja-z:é]{1,30}", junk in "(K10)?[:@.a0é]{0,70}") {
            let full = Token::parse(&format!("K10{}::node:{password}", "0".repeat(64))).unwrap();
            prop_assert_eq!(full.chosen().unwrap().password, Token::parse(&password).unwrap().chosen().unwrap().password);
            prop_assert!(!describe(&junk).is_empty());
        }
    }

    #[test]
    fn the_golden_files_are_read_and_written_privately() {
        let temporary = tempfile::tempdir().unwrap();
        let (pki, file) = (temporary.path(), temporary.path().join("tokens"));
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let tokens = Tokens::load(&golden.join("tokens.json")).unwrap();
        assert!(!format!("{tokens:?}").contains("secret"));
        let retired = |pki: &Path| tokens.chosen().filter(|(_, it)| it.is_retired(pki).unwrap()).count();
        assert_eq!((retired(pki), retired(&golden)), (0, 2));
        tokens.save(&file).unwrap();
        tokens.retire(pki).unwrap();
        for (written, name) in [(file.clone(), "tokens.json"), (pki.join(RETIRED_TOKENS), RETIRED_TOKENS)] {
            assert_eq!(std::fs::read(&written).unwrap(), std::fs::read(golden.join(name)).unwrap());
            assert_eq!(written.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
        for (text, expect) in [(r#""hunter2""#, "is damaged"), (r#"{"format": 2}"#, "has format 2")] {
            std::fs::write(&file, text).unwrap();
            let error = format!("{:#}", Tokens::load(&file).unwrap_err());
            assert!(error.contains(expect) && !error.contains("hunter2"), "{error}");
        }
        Tokens::default().save(&file).unwrap();
        assert!(!file.exists());
    }
}
