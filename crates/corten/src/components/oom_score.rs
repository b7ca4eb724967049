//! `oomScoreAdj` of the kubelet and the proxy: how late the kernel kills them for memory.

use anyhow::{Result, bail};

/// Sets this process's, if one is given. As upstream, it goes on where it may not: in a container, often.
pub fn adjust(score: Option<i32>) -> Result<()> {
    let Some(score) = score else { return Ok(()) };
    if !(-1000..=1000).contains(&score) {
        bail!("oomScoreAdj {score}: -1000 to 1000 is wanted");
    }
    if let Err(error) = linux::process::set_oom_score_adj(None, score) {
        tracing::warn!("oomScoreAdj: {:#}", anyhow::Error::new(error));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_score_has_bounds() {
        assert!(adjust(None).is_ok() && adjust(Some(-1001)).is_err() && adjust(Some(1001)).is_err());
    }
}
