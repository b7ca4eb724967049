//! The API servers that a joined node knows. They are saved, so that it can start while any of them is down.

use anyhow::Result;
use pki::file::write_file;
use serde::{Deserialize, Serialize};

use crate::Directory;

const FORMAT: u32 = 1;
/// Servers that have left the `kubernetes` Service are kept up to this total: they may only be stopped, and be
/// the first to return.
const MAX_SERVERS: usize = 16;

/// All servers are URLs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownServers {
    format: u32,
    /// The one that `corten join` was given, which may be a load balancer.
    joined: String,
    /// The one in use.
    pub current: String,
    /// The endpoints of the `kubernetes` Service, followed by its earlier ones.
    pub learned: Vec<String>,
}

impl KnownServers {
    pub fn new(joined: &str) -> KnownServers {
        KnownServers {
            format: FORMAT,
            joined: joined.to_owned(),
            current: joined.to_owned(),
            learned: vec![],
        }
    }

    /// The file is a cache: one that is damaged, of another format or from an earlier join is not used.
    pub fn load(directory: &Directory, joined: &str) -> KnownServers {
        let text = std::fs::read(directory.known_servers()).unwrap_or_default();
        let saved = serde_json::from_slice::<KnownServers>(&text).ok();
        saved
            .filter(|saved| saved.format == FORMAT && saved.joined == joined)
            .unwrap_or_else(|| KnownServers::new(joined))
    }

    pub fn save(&self, directory: &Directory) -> Result<()> {
        write_file(&directory.known_servers(), &serde_json::to_vec(self)?, 0o644)
    }

    /// Takes the present endpoints of the Service.
    pub fn learn(&mut self, mut live: Vec<String>) {
        self.learned.retain(|server| !live.contains(server));
        self.learned.truncate(MAX_SERVERS.saturating_sub(live.len()));
        live.append(&mut self.learned);
        self.learned = live;
    }

    /// The servers that could replace the current one.
    pub fn others(&self) -> Vec<String> {
        let joined = Some(&self.joined).filter(|joined| !self.learned.contains(joined));
        self.learned.iter().chain(joined).filter(|server| **server != self.current).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_leaves_is_remembered() {
        let mut known = KnownServers::new("vip");
        for (live, current, others) in [("a", "vip", "a"), ("a b c", "a", "b c vip"), ("c", "c", "a b vip")] {
            known.learn(live.split(' ').map(str::to_owned).collect());
            known.current = current.to_owned();
            assert_eq!(known.others().join(" "), others);
        }
        (0..100).for_each(|number| known.learn(vec![number.to_string()]));
        assert_eq!((known.learned.len(), known.learned[1].as_str()), (MAX_SERVERS, "98"));
    }

    #[test]
    fn only_a_file_of_this_join_and_format_is_used() {
        const FIRST_FORMAT: &str =
            r#"{"format":1,"joined":"https://a:1","current":"https://b:1","learned":["https://b:1"]}"#;
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.create().unwrap();
        for (text, joined, current) in [
            (FIRST_FORMAT, "https://a:1", "https://b:1"),
            (FIRST_FORMAT, "https://c:1", "https://c:1"),
            (&FIRST_FORMAT.replacen('1', "2", 1), "https://a:1", "https://a:1"),
            ("{", "https://a:1", "https://a:1"),
        ] {
            std::fs::write(directory.known_servers(), text).unwrap();
            assert_eq!(KnownServers::load(&directory, joined).current, current, "{text}");
        }
    }
}
