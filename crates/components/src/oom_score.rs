//! `oomScoreAdj` of the kubelet and the proxy, which biases the kernel's OOM killer.

use anyhow::{Result, bail};

/// Sets this process's score, if one is given. As upstream, a failure (common in containers) is only logged.
pub fn adjust(score: Option<i32>) -> Result<()> {
    let Some(score) = score else { return Ok(()) };
    if !(-1000..=1000).contains(&score) {
        bail!("oomScoreAdj {score}: must be between -1000 and 1000");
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
