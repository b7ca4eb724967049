//! Finds the further errors of a start whose settings could not even be put together.

use settings::error_list::ErrorList;
use settings::ip::ranges;
use settings::{Directory, Settings, saved_settings};

use super::up_flags::Flags;
use super::{encryption, eviction, join_options, k3s_rules, mirrors, network_mode, node_name, validation};

/// Ends the parsing of `flags`. With errors, the other keys are checked too, so that theirs do not wait for the
/// next round.
pub(super) fn after_parsing(mut errors: ErrorList, flags: &Flags) -> anyhow::Result<()> {
    if !errors.is_empty()
        && let Ok(directory) = flags.which.directory()
    {
        errors.keep(join_options::must_join(&directory, flags));
        errors.keep(without_joining(&directory, flags));
    }
    errors.finish()
}

/// Resolves the settings as far as that works without a server.
pub(super) fn without_joining(directory: &Directory, flags: &Flags) -> anyhow::Result<()> {
    let (Ok(kept), mut flags) = (directory.settings(), flags.clone()) else { return Ok(()) };
    // Only the server knows the cluster's IP families.
    flags.node_ip.take_if(|_| kept.is_none() && flags.join.server.is_some() && flags.cluster_cidr.is_none());
    super::resolve(directory, kept.as_ref(), &flags).map(drop)
}

/// Checks each flag that does not depend on the rest. `first` is the error that has ended the resolution.
pub(super) fn with(
    first: anyhow::Error,
    directory: &Directory,
    kept: Option<&Settings>,
    flags: &Flags,
) -> anyhow::Error {
    let mut errors = ErrorList::default();
    if flags.node_name.is_some() {
        errors.keep(node_name(flags.node_name.as_deref()));
    }
    errors.keep(mirrors(flags));
    errors.keep(eviction(flags, kept.map(|kept| kept.eviction.clone()).unwrap_or_default()));
    errors.keep(encryption(flags, None));
    errors.keep(network_mode::check_external_ips(&flags.node));
    let s3 = kept.map(|kept| kept.s3.clone()).unwrap_or_default();
    errors.keep(s3.overlay(&flags.s3, |name| std::env::var(name).ok()).and_then(|s3| s3.validate()));
    let stand_in = errors.keep(stand_in(kept, flags));
    errors.keep(stand_in.map_or(Ok(()), |settings| validation::validate(directory, &settings)));
    errors.ending_with(first)
}

/// Settings with the options of `flags`, and a valid name and address whatever those are.
fn stand_in(kept: Option<&Settings>, flags: &Flags) -> anyhow::Result<Settings> {
    let below = match kept {
        Some(kept) => kept.clone(),
        None => {
            let (pods, services) = (flags.cluster_cidr, flags.service_cluster_ip_range);
            let services = services.or_else(|| k3s_rules::implied_service_cidr(flags, pods));
            let ranges = ranges::plan(pods, services, &[])?;
            Settings::new("node".to_owned(), crate::node_address::first(ranges), ranges)
        }
    };
    Ok(Settings {
        node: saved_settings::overlay(&below.node, &flags.node)?,
        control_plane: saved_settings::overlay(&below.control_plane, &flags.control_plane)?,
        ..below
    })
}
