//! Parses the nftables tables of other programs from the output of `nft list`.

use crate::ip_family::IpFamily;
use crate::program;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// With the family: `inet filter`.
    pub name: String,
    pub chains: Vec<Chain>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Chain {
    pub name: String,
    /// The hook, for a base chain of type `filter`: `input`, `forward` and so on.
    pub hook: Option<String>,
    pub has_drop_policy: bool,
    pub rules: Vec<String>,
}

impl Table {
    pub fn sees(&self, family: IpFamily) -> bool {
        self.name.split(' ').next().is_some_and(|own| own == "inet" || own == family.keyword())
    }

    /// The base chains that may see the traffic of pods, without those of iptables and of our proxies.
    pub fn filters(&self) -> impl Iterator<Item = &Chain> {
        let (family, name) = self.name.split_once(' ').unwrap_or_default();
        let counts = matches!(family, "ip" | "ip6" | "inet") && !name.starts_with("corten-");
        self.chains.iter().filter(move |chain| {
            let is_of_iptables = family != "inet"
                && matches!(name, "filter" | "mangle" | "security")
                && matches!(chain.name.as_str(), "INPUT" | "FORWARD");
            counts && !is_of_iptables && matches!(chain.hook.as_deref(), Some("input" | "forward"))
        })
    }
}

/// The tables that have [`Table::filters`], with their rules.
pub async fn firewalls() -> linux::Result<Vec<Table>> {
    let mut tables = Vec::new();
    // A kernel without nftables has none.
    if linux::nftables::generation().is_err() && linux::is_root() {
        return Ok(tables);
    }
    // List without rules first, because our own table may have thousands.
    for table in parse(&program::output("nft", &["list", "chains"], "").await?) {
        if table.filters().next().is_some() {
            let args = Vec::from_iter(["--terse", "list", "table"].into_iter().chain(table.name.split(' ')));
            tables.extend(parse(&program::output("nft", &args, "").await?));
        }
    }
    Ok(tables)
}

/// Parses by indentation, which is one tab per level.
pub fn parse(text: &str) -> Vec<Table> {
    let (mut tables, mut is_in_chain) = (Vec::<Table>::new(), false);
    let name = |rest: &str| rest.split(" {").next().unwrap_or_default().to_owned();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("table ") {
            tables.push(Table { name: name(rest), chains: Vec::new() });
        }
        let Some(table) = tables.last_mut() else { continue };
        if let Some(rest) = line.strip_prefix("\tchain ") {
            table.chains.push(Chain { name: name(rest), ..Chain::default() });
            is_in_chain = true;
        } else if line == "\t}" {
            is_in_chain = false;
        } else if let Some(chain) = table.chains.last_mut().filter(|_| is_in_chain) {
            match line.trim().strip_prefix("type filter hook ") {
                Some(rest) => {
                    chain.hook = rest.split(' ').next().map(str::to_owned);
                    chain.has_drop_policy = rest.contains("policy drop");
                }
                None => chain.rules.push(line.trim().to_owned()),
            }
        }
    }
    tables
}
