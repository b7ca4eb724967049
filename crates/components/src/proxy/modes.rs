//! The proxy mode, and the flags and sections of the configuration file that belong to one mode.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use linux::netlink::IpNet;
use proxy::{Config, IpvsConfig, Mode};
use serde::Deserialize;
use settings::flag_values::duration;

use super::configuration::period;
use crate::flags::warnings::warn;

pub fn parse_mode(text: &str) -> Result<Mode> {
    let mode = Mode::ALL.into_iter().find(|mode| mode.name() == text);
    mode.with_context(|| format!("{text:?} is not a proxy mode; give nftables, iptables, ipvs or userspace"))
}

/// Also holds the values of the file's sections for the mode in use.
#[derive(Args, Debug, Default)]
pub struct ModeFlags {
    /// Serve node ports on 127.0.0.1 too [default: true in the modes iptables and userspace]
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    iptables_localhost_nodeports: Option<bool>,
    /// The bit of the packet mark that requests masquerading, from 0 to 31 [default: 14]
    #[arg(long, value_name = "N")]
    iptables_masquerade_bit: Option<u8>,
    /// How often to check the rules for changes by other programs [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    iptables_sync_period: Option<Duration>,
    /// The pause after each change of the rules [default: 50ms]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    iptables_min_sync_period: Option<Duration>,
    /// Like --iptables-sync-period, in the mode ipvs
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ipvs_sync_period: Option<Duration>,
    /// Like --iptables-min-sync-period, in the mode ipvs
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ipvs_min_sync_period: Option<Duration>,
    /// The IPVS scheduler, such as rr, lc, sh or mh [default: rr]
    #[arg(long, value_name = "NAME")]
    ipvs_scheduler: Option<String>,
    /// Leave other programs' virtual servers in these CIDRs alone
    #[arg(long, value_name = "RANGES", value_delimiter = ',')]
    ipvs_exclude_cidrs: Option<Vec<String>>,
    /// Do not answer ARP requests for the addresses of Services [default: false]
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    ipvs_strict_arp: Option<bool>,
    /// The timeout of idle TCP connections in IPVS [default: the kernel's]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ipvs_tcp_timeout: Option<Duration>,
    /// The timeout of TCP connections after a FIN in IPVS [default: the kernel's]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ipvs_tcpfin_timeout: Option<Duration>,
    /// The timeout of UDP flows in IPVS [default: the kernel's]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ipvs_udp_timeout: Option<Duration>,
}

/// The section `iptables` or `nftables`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RulesSection {
    pub masquerade_all: bool,
    masquerade_bit: Option<u8>,
    /// Only in `iptables`.
    pub localhost_node_ports: Option<bool>,
    sync_period: String,
    min_sync_period: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct IpvsSection {
    sync_period: String,
    min_sync_period: String,
    scheduler: String,
    #[serde(rename = "excludeCIDRs")]
    exclude_cidrs: Option<Vec<String>>,
    #[serde(rename = "strictARP")]
    strict_arp: bool,
    tcp_timeout: String,
    tcp_fin_timeout: String,
    udp_timeout: String,
}

impl RulesSection {
    /// Whether it differs from upstream's defaults.
    pub fn is_customized(&self) -> bool {
        let differs = |text: &String, default| {
            !period(text.clone()).is_ok_and(|given| given.is_none_or(|it| it == Duration::from_secs(default)))
        };
        self.masquerade_all
            || self.masquerade_bit.is_some_and(|bit| bit != 14)
            || self.localhost_node_ports == Some(false)
            || differs(&self.sync_period, 30)
            || differs(&self.min_sync_period, 1)
    }
}

impl ModeFlags {
    /// As upstream, the IPVS mode takes masquerading from `rules`, and its periods from `ipvs`.
    pub fn of_file(mode: Mode, rules: RulesSection, ipvs: IpvsSection) -> Result<ModeFlags> {
        let common = ModeFlags { iptables_masquerade_bit: rules.masquerade_bit, ..ModeFlags::default() };
        if mode != Mode::Ipvs {
            return Ok(ModeFlags {
                iptables_localhost_nodeports: rules.localhost_node_ports,
                iptables_sync_period: period(rules.sync_period).context("syncPeriod")?,
                iptables_min_sync_period: period(rules.min_sync_period).context("minSyncPeriod")?,
                ..common
            });
        }
        Ok(ModeFlags {
            ipvs_sync_period: period(ipvs.sync_period).context("syncPeriod")?,
            ipvs_min_sync_period: period(ipvs.min_sync_period).context("minSyncPeriod")?,
            ipvs_scheduler: Some(ipvs.scheduler).filter(|name| !name.is_empty()),
            ipvs_exclude_cidrs: ipvs.exclude_cidrs,
            ipvs_strict_arp: Some(ipvs.strict_arp),
            ipvs_tcp_timeout: period(ipvs.tcp_timeout).context("tcpTimeout")?,
            ipvs_tcpfin_timeout: period(ipvs.tcp_fin_timeout).context("tcpFinTimeout")?,
            ipvs_udp_timeout: period(ipvs.udp_timeout).context("udpTimeout")?,
            ..common
        })
    }

    pub fn over(self, file: ModeFlags) -> ModeFlags {
        ModeFlags {
            iptables_localhost_nodeports: self
                .iptables_localhost_nodeports
                .or(file.iptables_localhost_nodeports),
            iptables_masquerade_bit: self.iptables_masquerade_bit.or(file.iptables_masquerade_bit),
            iptables_sync_period: self.iptables_sync_period.or(file.iptables_sync_period),
            iptables_min_sync_period: self.iptables_min_sync_period.or(file.iptables_min_sync_period),
            ipvs_sync_period: self.ipvs_sync_period.or(file.ipvs_sync_period),
            ipvs_min_sync_period: self.ipvs_min_sync_period.or(file.ipvs_min_sync_period),
            ipvs_scheduler: self.ipvs_scheduler.or(file.ipvs_scheduler),
            ipvs_exclude_cidrs: self.ipvs_exclude_cidrs.or(file.ipvs_exclude_cidrs),
            ipvs_strict_arp: self.ipvs_strict_arp.or(file.ipvs_strict_arp),
            ipvs_tcp_timeout: self.ipvs_tcp_timeout.or(file.ipvs_tcp_timeout),
            ipvs_tcpfin_timeout: self.ipvs_tcpfin_timeout.or(file.ipvs_tcpfin_timeout),
            ipvs_udp_timeout: self.ipvs_udp_timeout.or(file.ipvs_udp_timeout),
        }
    }

    /// `config` must have its mode.
    pub fn apply(&self, config: &mut Config) -> Result<()> {
        self.warn_of_unused(config);
        config.masquerade_bit = self.iptables_masquerade_bit.unwrap_or(config.masquerade_bit);
        if config.masquerade_bit > 31 {
            bail!(
                "--iptables-masquerade-bit, or masqueradeBit: {} is not from 0 to 31",
                config.masquerade_bit
            );
        }
        config.loopback_node_ports &= self.iptables_localhost_nodeports.unwrap_or(true);
        let (sync, min_sync) = match config.mode {
            Mode::Ipvs => (self.ipvs_sync_period, self.ipvs_min_sync_period),
            _ => (self.iptables_sync_period, self.iptables_min_sync_period),
        };
        config.sync_period = sync.filter(|period| !period.is_zero()).unwrap_or(config.sync_period);
        config.min_sync_period = min_sync.unwrap_or(config.min_sync_period);

        let ipvs = &mut config.ipvs;
        if let Some(scheduler) = &self.ipvs_scheduler {
            if !IpvsConfig::SCHEDULERS.contains(&scheduler.as_str()) {
                let all = IpvsConfig::SCHEDULERS.join(", ");
                bail!("--ipvs-scheduler, or ipvs.scheduler: {scheduler:?} is not one of {all}");
            }
            ipvs.scheduler.clone_from(scheduler);
        }
        for text in self.ipvs_exclude_cidrs.iter().flatten() {
            let context = || format!("--ipvs-exclude-cidrs, or ipvs.excludeCIDRs: {text:?}");
            let cidr = text.parse::<IpNet>().with_context(context)?;
            match &mut ipvs.exclude_cidrs {
                Some(cidrs) => cidrs.push(cidr),
                None => warn(
                    "excluding CIDRs has no effect: the built-in proxy deletes only its own virtual servers",
                ),
            }
        }
        ipvs.strict_arp = self.ipvs_strict_arp.unwrap_or(false);
        ipvs.timeouts = [self.ipvs_tcp_timeout, self.ipvs_tcpfin_timeout, self.ipvs_udp_timeout]
            .map(Option::unwrap_or_default);
        Ok(())
    }

    fn warn_of_unused(&self, config: &Config) {
        let is_ipvs = config.mode == Mode::Ipvs;
        let lacks_loopback = is_ipvs || (config.mode == Mode::Nftables && config.bridge.is_none());
        for (flag, is_unused) in [
            (
                "iptables-localhost-nodeports",
                lacks_loopback && self.iptables_localhost_nodeports == Some(true),
            ),
            ("iptables-sync-period", is_ipvs && self.iptables_sync_period.is_some()),
            ("iptables-min-sync-period", is_ipvs && self.iptables_min_sync_period.is_some()),
            ("ipvs-sync-period", !is_ipvs && self.ipvs_sync_period.is_some()),
            ("ipvs-min-sync-period", !is_ipvs && self.ipvs_min_sync_period.is_some()),
            ("ipvs-scheduler", !is_ipvs && self.ipvs_scheduler.is_some()),
            ("ipvs-strict-arp", !is_ipvs && self.ipvs_strict_arp.is_some()),
            ("ipvs-tcp-timeout", !is_ipvs && self.ipvs_tcp_timeout.is_some()),
            ("ipvs-tcpfin-timeout", !is_ipvs && self.ipvs_tcpfin_timeout.is_some()),
            ("ipvs-udp-timeout", !is_ipvs && self.ipvs_udp_timeout.is_some()),
        ] {
            if is_unused {
                warn(format!("--{flag} has no effect in the mode {}", config.mode.name()));
            }
        }
    }
}
