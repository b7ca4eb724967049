//! The users of basic authentication, with the hashes that `htpasswd` writes: MD5 (its default), bcrypt and
//! SHA-1.

use std::collections::HashMap;
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use serde::{Deserialize, Serialize};

/// Each step doubles the work that an unauthenticated client can cause.
const MAX_BCRYPT_COST: u32 = 14;
/// As in `htpasswd`. The work of the MD5 scheme grows with the length.
const MAX_PASSWORD: usize = 255;

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordFile {
    users: HashMap<String, User>,
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct User {
    hash: String,
    /// A quick digest of the password, once a client has given it.
    #[serde(skip)]
    verified: OnceLock<Vec<u8>>,
}

impl User {
    /// Salted with the hash, so that the time of comparing two digests tells a client nothing.
    fn quick_digest(&self, password: &[u8]) -> Vec<u8> {
        digest(&SHA256, &[self.hash.as_bytes(), password].concat()).as_ref().to_vec()
    }
}

impl std::fmt::Debug for PasswordFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PasswordFile({} users)", self.users.len())
    }
}

impl PasswordFile {
    /// Reads lines of `USER:HASH`. The error has nothing of the text in it.
    pub fn parse(text: &str) -> Result<PasswordFile, String> {
        let mut users = HashMap::new();
        for (index, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let mut fields = line.split(':');
            let (Some(name), Some(hash)) = (fields.next(), fields.next().filter(|hash| is_supported(hash)))
            else {
                return Err(format!(
                    "entry {} is not USER:HASH with a hash of `htpasswd -m`, `-s` or `-B` (cost up to {MAX_BCRYPT_COST})",
                    index + 1
                ));
            };
            users.insert(name.to_owned(), User { hash: hash.to_owned(), verified: OnceLock::new() });
        }
        if users.is_empty() { Err("it has no users".to_owned()) } else { Ok(PasswordFile { users }) }
    }

    /// Whether [`PasswordFile::verify`] has accepted these before. It is quick.
    pub fn is_verified(&self, name: &str, password: &[u8]) -> bool {
        self.users.get(name).is_some_and(|user| user.verified.get() == Some(&user.quick_digest(password)))
    }

    /// Hashes the password, which can take a second.
    pub fn verify(&self, name: &str, password: &[u8]) -> bool {
        let Some(user) = self.users.get(name).filter(|_| password.len() <= MAX_PASSWORD) else {
            return false;
        };
        let same =
            |hash: String| user.quick_digest(hash.as_bytes()) == user.quick_digest(user.hash.as_bytes());
        let is_right = if let Some(rest) = user.hash.strip_prefix("$apr1$") {
            same(apr1(password, rest.split('$').next().unwrap_or_default()))
        } else if user.hash.starts_with("{SHA}") {
            same(format!("{{SHA}}{}", STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password))))
        } else {
            bcrypt::verify(password, &user.hash).unwrap_or(false)
        };
        if is_right {
            user.verified.get_or_init(|| user.quick_digest(password));
        }
        is_right
    }
}

fn is_supported(hash: &str) -> bool {
    match Vec::from_iter(hash.split('$'))[..] {
        ["", "apr1", salt, _] => salt.len() <= 8,
        ["", "2a" | "2b" | "2y", cost, _] => cost.parse().is_ok_and(|cost: u32| cost <= MAX_BCRYPT_COST),
        _ => hash.starts_with("{SHA}"),
    }
}

/// Apache's variant of md5crypt.
fn apr1(password: &[u8], salt: &str) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let md5 = |parts: &[&[u8]]| Md5::digest(parts.concat()).to_vec();
    let mut input = [password, b"$apr1$".as_slice(), salt.as_bytes()].concat();
    input.extend(md5(&[password, salt.as_bytes(), password]).iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        input.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }
    let mut sum = md5(&[&input]);
    for round in 0..1000_u32 {
        let (first, last) = if round & 1 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let salt = if round.is_multiple_of(3) { &[][..] } else { salt.as_bytes() };
        let again = if round.is_multiple_of(7) { &[][..] } else { password };
        sum = md5(&[first, salt, again, last]);
    }
    let mut text = format!("$apr1${salt}$");
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    for group in groups {
        let bits = group.iter().fold(0, |bits, index| (bits << 8) | usize::from(sum[*index]));
        text.extend((0..=group.len()).map(|digit| char::from(ALPHABET[(bits >> (6 * digit)) & 63])));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hash_accepts_only_its_password() {
        let bcrypt = bcrypt::hash_with_salt("open sesame", 4, [7; 16]).unwrap();
        // The first two are from `openssl passwd -apr1` and `openssl sha1`.
        let text = format!(
            "\u{feff}# users\r\nmd5:$apr1$r31abcde$d8RsIe2Ue0JdIKEmsSwqv/\nsha:{{SHA}}W8r/fyL/UzygmbNAjq2HbA67qac=\nbcrypt:{}\n",
            bcrypt.format_for_version(bcrypt::Version::TwoY)
        );
        let file = PasswordFile::parse(&text).unwrap();
        for user in ["md5", "sha", "bcrypt"] {
            assert!(!file.verify(user, b"open") && !file.verify(user, b""), "{user}");
            assert!(!file.is_verified(user, b"open sesame"), "{user}");
            assert!(file.verify(user, b"open sesame"), "{user}");
            assert!(file.is_verified(user, b"open sesame") && !file.is_verified(user, b"open"), "{user}");
        }
        assert!(!file.verify("other", b"open sesame"));
    }

    #[test]
    fn an_error_does_not_repeat_the_file() {
        for text in ["", "hunter2", "ann:hunter2", "ann:$2y$31$hunter2", "ann:$6$salt$hunter2"] {
            assert!(!PasswordFile::parse(text).unwrap_err().contains("hunter2"));
        }
    }
}
