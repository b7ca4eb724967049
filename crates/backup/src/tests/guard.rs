//! Freezing and thawing real cgroups.

use super::*;
use crate::pause::{self, PausePlan, PausedPod};

#[test]
fn a_cgroup_is_thawed_in_every_case() {
    if !prerequisites::has_root() {
        return;
    }
    let roots = ["/sys/fs/cgroup/freezer", "/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
    let roots = Vec::from_iter(roots.into_iter().filter(|root| root.join("cgroup.procs").exists()));
    assert!(!roots.is_empty());
    for root in roots {
        let (dir, cgroup) =
            (tempfile::tempdir().unwrap(), root.join(format!("backup-test-{}", std::process::id())));
        fs::create_dir(&cgroup).unwrap();
        let [record, file] = ["record", "probes"].map(|name| dir.path().join(name));
        let pod = |cgroup| PausedPod {
            name: "n/p".into(),
            cgroup,
            probe_pause_file: file.clone(),
            pre_hook: None,
            post_hook: None,
        };
        let pods = vec![pod(cgroup.clone()), pod(root.join("backup-test-stopped"))];
        let plan = PausePlan { pods, timeout: Duration::from_secs(3600), runtime: String::new(), record };
        let is_probed = || file.metadata().unwrap().modified().unwrap().elapsed().is_ok();
        let state = || (pause::is_frozen(&cgroup).unwrap(), is_probed());
        for is_in_time in [true, false] {
            let problems = pause::hold(&plan, |_| {
                pause::thaw_abandoned(&plan.record);
                assert_eq!(state(), (true, false));
                is_in_time
            });
            assert_eq!((problems.unwrap().is_empty(), state()), (is_in_time, (false, true)));
        }
        std::panic::catch_unwind(|| pause::hold(&plan, |_| panic!("the guard dies"))).unwrap_err();
        assert!(state().0);
        pause::thaw_abandoned(&plan.record);
        assert!(!state().0);
        fs::remove_dir(cgroup).unwrap();
    }
}
