//! Maps keys between the local prefix and the prefix in etcd, which may differ.

use bytes::Bytes;

use crate::error::Error;
use crate::kv::KeyRange;
use crate::proto::etcdserverpb::RangeRequest;

pub(super) struct PrefixMap {
    here: Bytes,
    there: Bytes,
}

impl PrefixMap {
    /// Both prefixes start with a slash, and do not end with one.
    pub(super) fn new(here: &str, there: &str) -> PrefixMap {
        let slashed = |prefix: &str| Bytes::from(format!("/{}/", prefix.trim_matches('/')));
        PrefixMap { here: slashed(here), there: slashed(there) }
    }

    /// Converts an etcd key to a local key, if it is under the prefix.
    pub(super) fn here(&self, key: &Bytes) -> Option<Bytes> {
        let rest = key.strip_prefix(self.there.as_ref())?;
        Some(if self.here == self.there { key.clone() } else { [self.here.as_ref(), rest].concat().into() })
    }

    pub(super) fn there(&self, key: &Bytes) -> Result<Bytes, Error> {
        match key.strip_prefix(self.here.as_ref()) {
            Some(_) if self.here == self.there => Ok(key.clone()),
            Some(rest) => Ok([self.there.as_ref(), rest].concat().into()),
            None => {
                let (key, prefix) = (String::from_utf8_lossy(key), String::from_utf8_lossy(&self.here));
                Err(Error::Remote(format!("the key {key:?} does not begin with {prefix:?}").into()))
            }
        }
    }

    /// Converts a range to etcd's form, in which a single key has no range end.
    pub(super) fn range(&self, keys: &KeyRange) -> Result<(Bytes, Bytes), Error> {
        let start = self.there(&keys.start)?;
        if keys.is_key() {
            return Ok((start, Bytes::new()));
        }
        // Clamp an end beyond the prefix to the prefix's end.
        let end = keys.end.as_ref().and_then(|end| self.there(end).ok());
        Ok((start, end.unwrap_or_else(|| self.all().1)))
    }

    /// The range of all keys under the prefix in etcd.
    pub(super) fn all(&self) -> (Bytes, Bytes) {
        let end = KeyRange::prefix(self.there.clone()).end;
        (self.there.clone(), end.unwrap_or_else(|| Bytes::from_static(b"\0")))
    }

    /// The cheapest request that returns etcd's newest revision.
    pub(super) fn revision_request(&self) -> RangeRequest {
        RangeRequest { key: self.there.clone(), count_only: true, ..RangeRequest::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes() {
        let same = PrefixMap::new("/registry", "registry/");
        let other = PrefixMap::new("/registry", "/clusters/a");
        let check = |names: &PrefixMap, here: &'static str, there: &'static str| {
            assert_eq!(names.there(&Bytes::from(here)).unwrap(), there);
            assert_eq!(names.here(&Bytes::from(there)).unwrap(), here);
        };
        check(&same, "/registry/pods/a", "/registry/pods/a");
        check(&other, "/registry/pods/a", "/clusters/a/pods/a");
        assert!(other.there(&"/other/a".into()).is_err());
        assert_eq!(other.here(&"/registry/pods/a".into()), None);

        let range = |keys: KeyRange| other.range(&keys).unwrap();
        assert_eq!(range(KeyRange::key("/registry/a")), ("/clusters/a/a".into(), Bytes::new()));
        assert_eq!(
            range(KeyRange::prefix("/registry/a/")),
            ("/clusters/a/a/".into(), "/clusters/a/a0".into())
        );
        assert_eq!(range(KeyRange::prefix("/registry/")), ("/clusters/a/".into(), "/clusters/a0".into()));
    }
}
