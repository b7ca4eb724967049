//! A setting with one value for each IP family, written as `VALUE` or `VALUE,VALUE`.

use std::fmt::{self, Display};
use std::net::IpAddr;
use std::str::FromStr;

use anyhow::{Result, anyhow, bail};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that belongs to an IP family.
pub trait HasFamily: Copy {
    fn is_ipv4(self) -> bool;
}

impl HasFamily for IpAddr {
    fn is_ipv4(self) -> bool {
        matches!(self, IpAddr::V4(_))
    }
}

pub fn family_name(is_ipv4: bool) -> &'static str {
    if is_ipv4 { "IPv4" } else { "IPv6" }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DualStack<T> {
    pub primary: T,
    /// Of the other family.
    pub secondary: Option<T>,
}

pub type NodeIps = DualStack<IpAddr>;

impl<T: HasFamily> DualStack<T> {
    /// The primary value first.
    pub fn iter(self) -> impl Iterator<Item = T> {
        std::iter::once(self.primary).chain(self.secondary)
    }

    pub fn of_family(self, is_ipv4: bool) -> Option<T> {
        self.iter().find(|value| value.is_ipv4() == is_ipv4)
    }

    /// For each value, whether it is IPv4.
    pub fn families(self) -> Vec<bool> {
        self.iter().map(T::is_ipv4).collect()
    }
}

impl<T> From<T> for DualStack<T> {
    fn from(primary: T) -> Self {
        DualStack { primary, secondary: None }
    }
}

impl<T: HasFamily + FromStr<Err: Display>> FromStr for DualStack<T> {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = |part: &str| part.trim().parse::<T>().map_err(|error| anyhow!("{error}"));
        match text.split(',').map(parse).collect::<Result<Vec<T>>>()?[..] {
            [primary] => Ok(primary.into()),
            [primary, other] if primary.is_ipv4() != other.is_ipv4() => {
                Ok(DualStack { primary, secondary: Some(other) })
            }
            _ => bail!("give one value, or one for IPv4 and one for IPv6 with a comma between them"),
        }
    }
}

impl<T: Display> Display for DualStack<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.primary)?;
        self.secondary.iter().try_for_each(|secondary| write!(f, ",{secondary}"))
    }
}

impl<T: Display> Serialize for DualStack<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de, T: HasFamily + FromStr<Err: Display>> Deserialize<'de> for DualStack<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_value_of_each_family_is_read_and_written() {
        for (text, expect) in [
            ("192.0.2.1", Some("192.0.2.1")),
            ("2001:DB8:0::1, 192.0.2.1", Some("2001:db8::1,192.0.2.1")),
            ("192.0.2.1,192.0.2.2", None),
            ("192.0.2.1,2001:db8::1,2001:db8::2", None),
            ("192.0.2.1,", None),
            ("", None),
        ] {
            let read = serde_json::from_str::<NodeIps>(&format!("{text:?}")).ok();
            let written = read.map(|ips| serde_json::to_string(&ips).unwrap());
            assert_eq!(written, expect.map(|text| format!("{text:?}")), "{text}");
        }
    }
}
