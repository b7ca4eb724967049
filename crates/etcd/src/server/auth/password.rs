//! Password hashing with bcrypt, in etcd's format, so that passwords survive a restore between the two
//! implementations.

use bcrypt::Version;

/// The maximum password length that bcrypt uses.
const MAX_PASSWORD_BYTES: usize = 72;
/// etcd's default cost, which it also uses in place of an invalid one.
const COST: u32 = 10;

/// `cost` is etcd's `--bcrypt-cost`, from 4 to 31; each step doubles the work. Returns `None` if the password
/// is too long.
pub fn hash(password: &str, cost: u32, salt: [u8; 16]) -> Option<String> {
    if password.len() > MAX_PASSWORD_BYTES {
        return None;
    }
    let hashed = bcrypt::hash_with_salt(password, cost, salt);
    let hashed = hashed.or_else(|_| bcrypt::hash_with_salt(password, COST, salt));
    Some(hashed.ok()?.format_for_version(Version::TwoA))
}

pub fn matches(password: &str, stored: &[u8]) -> bool {
    std::str::from_utf8(stored).is_ok_and(|stored| bcrypt::verify(password, stored).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_matches() {
        let stored = hash("secret", 4, [7; 16]).unwrap();
        assert!(stored.starts_with("$2a$04$"), "{stored}");
        assert!(matches("secret", stored.as_bytes()));
        assert_ne!(hash("secret", 4, [8; 16]).unwrap(), stored);
        for (password, stored) in
            [("Secret", stored.as_str()), ("", &stored), ("secret", ""), ("secret", "$2a$10$abcdefgh")]
        {
            assert!(!matches(password, stored.as_bytes()), "{password} {stored}");
        }
        assert!(hash("secret", 99, [7; 16]).unwrap().starts_with("$2a$10$"));
        assert!(hash(&"x".repeat(72), 4, [7; 16]).is_some() && hash(&"x".repeat(73), 4, [7; 16]).is_none());
    }

    /// Verifies a hash stored by etcd 3.5.
    #[test]
    fn etcds_match() {
        for (password, stored) in [
            ("secret", "$2a$10$sH09PqUeJcd.o/dDYs7rZuM4GcVc6Mn3HvBUoM8M4NaL/b0Im2f6i"),
            ("root", "$2a$10$hc7/NkgyqvQL4tGs6f/eCeyMjbTvJzZdki7ktGiRwYOnAyVDo1jK2"),
        ] {
            assert!(matches(password, stored.as_bytes()), "{password}");
        }
    }
}
