//! Seccomp profiles. The default one allows the same system calls as containerd's.

use std::collections::BTreeSet;
use std::path::Path;

use cri::v1::{self, security_profile::ProfileType};
use nix::libc;
use serde_json::{Value, json};

use super::capabilities;
use crate::error::{Context as _, Error, Result};

/// The OCI runtime skips names that the architecture lacks.
const ALWAYS: &str = "\
    _llseek _newselect accept accept4 access adjtimex alarm bind brk cachestat capget capset chdir chmod \
    chown chown32 clock_adjtime clock_adjtime64 clock_getres clock_getres_time64 clock_gettime \
    clock_gettime64 clock_nanosleep clock_nanosleep_time64 close close_range connect copy_file_range \
    creat dup dup2 dup3 epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 \
    epoll_wait epoll_wait_old eventfd eventfd2 execve execveat exit exit_group faccessat faccessat2 \
    fadvise64 fadvise64_64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 \
    fchownat fcntl fcntl64 fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64 \
    fstatat64 fstatfs fstatfs64 fsync ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait \
    futex_waitv futex_wake futimesat get_robust_list get_thread_area getcpu getcwd getdents getdents64 \
    getegid getegid32 geteuid geteuid32 getgid getgid32 getgroups getgroups32 getitimer getpeername \
    getpgid getpgrp getpid getppid getpriority getrandom getresgid getresgid32 getresuid getresuid32 \
    getrlimit getrusage getsid getsockname getsockopt gettid gettimeofday getuid getuid32 getxattr \
    getxattrat inotify_add_watch inotify_init inotify_init1 inotify_rm_watch io_cancel io_destroy \
    io_getevents io_pgetevents io_pgetevents_time64 io_setup io_submit ioctl ioprio_get ioprio_set ipc \
    kill landlock_add_rule landlock_create_ruleset landlock_restrict_self lchown lchown32 lgetxattr link \
    linkat listen listmount listxattr listxattrat llistxattr lremovexattr lseek lsetxattr \
    lsm_get_self_attr lsm_list_modules lsm_set_self_attr lstat lstat64 madvise map_shadow_stack \
    membarrier memfd_create memfd_secret mincore mkdir mkdirat mknod mknodat mlock mlock2 mlockall mmap \
    mmap2 mprotect mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedreceive_time64 mq_timedsend \
    mq_timedsend_time64 mq_unlink mremap mseal msgctl msgget msgrcv msgsnd msync munlock munlockall \
    munmap name_to_handle_at nanosleep newfstatat open openat openat2 pause pidfd_open pidfd_send_signal \
    pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll ppoll ppoll_time64 prctl pread64 preadv preadv2 \
    prlimit64 process_mrelease process_vm_readv process_vm_writev pselect6 pselect6_time64 ptrace \
    pwrite64 pwritev pwritev2 read readahead readlink readlinkat readv recv recvfrom recvmmsg \
    recvmmsg_time64 recvmsg remap_file_pages removexattr removexattrat rename renameat renameat2 \
    restart_syscall rmdir rseq rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn \
    rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 rt_tgsigqueueinfo sched_get_priority_max \
    sched_get_priority_min sched_getaffinity sched_getattr sched_getparam sched_getscheduler \
    sched_rr_get_interval sched_rr_get_interval_time64 sched_setaffinity sched_setattr sched_setparam \
    sched_setscheduler sched_yield seccomp select semctl semget semop semtimedop semtimedop_time64 send \
    sendfile sendfile64 sendmmsg sendmsg sendto set_robust_list set_thread_area set_tid_address setfsgid \
    setfsgid32 setfsuid setfsuid32 setgid setgid32 setgroups setgroups32 setitimer setpgid setpriority \
    setregid setregid32 setresgid setresgid32 setresuid setresuid32 setreuid setreuid32 setrlimit setsid \
    setsockopt setuid setuid32 setxattr setxattrat shmat shmctl shmdt shmget shutdown sigaltstack \
    signalfd signalfd4 sigprocmask sigreturn socketcall socketpair splice stat stat64 statfs statfs64 \
    statmount statx symlink symlinkat sync sync_file_range syncfs sysinfo tee tgkill time timer_create \
    timer_delete timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64 \
    timerfd_create timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill \
    truncate truncate64 ugetrlimit umask uname unlink unlinkat uretprobe utime utimensat utimensat_time64 \
    utimes vfork vmsplice wait4 waitid waitpid write writev";

#[cfg(target_arch = "aarch64")]
const ARCHITECTURES: (&str, &str) = (
    "SCMP_ARCH_ARM SCMP_ARCH_AARCH64",
    "arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls sync_file_range2",
);
/// Their names, and the system calls that only they have.
#[cfg(not(target_arch = "aarch64"))]
const ARCHITECTURES: (&str, &str) = ("SCMP_ARCH_X86_64 SCMP_ARCH_X86 SCMP_ARCH_X32", "arch_prctl modify_ldt");

const BY_CAPABILITY: [(&str, &str); 14] = [
    ("CAP_BPF", "bpf"),
    ("CAP_DAC_READ_SEARCH", "open_by_handle_at"),
    ("CAP_PERFMON", "perf_event_open"),
    ("CAP_SYSLOG", "syslog"),
    (
        "CAP_SYS_ADMIN",
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr \
         move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog \
         umount umount2 unshare",
    ),
    ("CAP_SYS_BOOT", "reboot"),
    ("CAP_SYS_CHROOT", "chroot"),
    ("CAP_SYS_MODULE", "delete_module finit_module init_module"),
    ("CAP_SYS_NICE", "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    ("CAP_SYS_PACCT", "acct"),
    ("CAP_SYS_PTRACE", "kcmp pidfd_getfd process_madvise"),
    ("CAP_SYS_RAWIO", "ioperm iopl"),
    ("CAP_SYS_TIME", "clock_settime clock_settime64 settimeofday stime"),
    ("CAP_SYS_TTY_CONFIG", "vhangup"),
];

/// With the lists above, the system calls that are older than those of [`RECENT`].
const NEVER: &str = "\
    _sysctl add_key afs_syscall bdflush break create_module ftime get_kernel_syms getpmsg gtty idle \
    kexec_file_load kexec_load keyctl lock migrate_pages move_pages mpx nfsservctl nice oldfstat oldlstat \
    oldolduname oldstat olduname pciconfig_iobase pciconfig_read pciconfig_write personality pivot_root prof \
    profil putpmsg query_module readdir request_key security sgetmask sigaction signal sigpending sigsuspend \
    socket ssetmask stty swapoff swapon sysfs tuxcall ulimit uselib userfaultfd ustat vm86 vm86old vserver";
/// From Linux 4.4 on, in the order of their numbers.
const RECENT: &str = "\
    mlock2 copy_file_range preadv2 pwritev2 pkey_mprotect pkey_alloc pkey_free statx io_pgetevents rseq \
    uretprobe pidfd_send_signal io_uring_setup io_uring_enter io_uring_register open_tree move_mount fsopen \
    fsconfig fsmount fspick pidfd_open clone3 close_range openat2 pidfd_getfd faccessat2 process_madvise \
    epoll_pwait2 mount_setattr quotactl_fd landlock_create_ruleset landlock_add_rule landlock_restrict_self \
    memfd_secret process_mrelease futex_waitv set_mempolicy_home_node cachestat fchmodat2 map_shadow_stack \
    futex_wake futex_wait futex_requeue statmount listmount lsm_get_self_attr lsm_set_self_attr \
    lsm_list_modules mseal setxattrat getxattrat listxattrat removexattrat";

/// Linux, 32-bit Linux, both with the version number of 2.6, and the query.
const PERSONALITIES: [i64; 5] = [0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];
const NEW_NAMESPACES: i32 = libc::CLONE_NEWNS
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWCGROUP;

#[derive(Debug, Default, PartialEq)]
pub enum Seccomp {
    #[default]
    Unconfined,
    Default,
    Profile(Value),
}

/// The type and the name of a seccomp or AppArmor profile, from its field or else from the deprecated one.
pub fn choose(
    profile: Option<&v1::SecurityProfile>,
    deprecated: &str,
) -> Result<Option<(ProfileType, String)>> {
    let (kind, name) = match (profile, deprecated) {
        (Some(profile), _) => {
            (ProfileType::try_from(profile.profile_type).ok(), profile.localhost_ref.as_str())
        }
        (None, "") => return Ok(None),
        (None, "runtime/default" | "docker/default") => (Some(ProfileType::RuntimeDefault), ""),
        (None, "unconfined") => (Some(ProfileType::Unconfined), ""),
        (None, name) => (name.starts_with("localhost/").then_some(ProfileType::Localhost), name),
    };
    let name = name.strip_prefix("localhost/").unwrap_or(name);
    let kind = kind.filter(|kind| (*kind == ProfileType::Localhost) != name.is_empty());
    let invalid = || Error::invalid(format!("the security profile {name:?} has an invalid type or name"));
    Ok(Some((kind.ok_or_else(invalid)?, name.to_owned())))
}

pub fn load(security: &v1::LinuxContainerSecurityContext) -> Result<Seccomp> {
    match choose(security.seccomp.as_ref(), &security.seccomp_profile_path)?.filter(|_| !security.privileged)
    {
        None | Some((ProfileType::Unconfined, _)) => Ok(Seccomp::Unconfined),
        Some((ProfileType::RuntimeDefault, _)) => Ok(Seccomp::Default),
        Some((ProfileType::Localhost, path)) => {
            let (doing, path) = ("cannot load seccomp profile", Path::new(&path));
            let profile: Value =
                serde_json::from_slice(&std::fs::read(path).at(doing, path)?).at(doing, path)?;
            // runc would take a profile without it for none at all.
            let action = profile["defaultAction"].as_str().filter(|action| !action.is_empty());
            action.ok_or("it has no defaultAction").at(doing, path)?;
            Ok(Seccomp::Profile(profile))
        }
    }
}

pub fn default_profile(capabilities: &capabilities::Set) -> Value {
    let granted = BY_CAPABILITY.iter().filter(|(capability, _)| capabilities.contains(*capability));
    let lists = [ALWAYS, ARCHITECTURES.1].into_iter().chain(granted.map(|(_, names)| *names));
    let names: BTreeSet<&str> = lists.flat_map(|names| names.split(' ')).collect();
    let mut rules = vec![json!({"names": names, "action": "SCMP_ACT_ALLOW"})];
    rules.extend(conditional_rules(capabilities.contains("CAP_SYS_ADMIN")));
    let architectures: Vec<&str> = ARCHITECTURES.0.split(' ').collect();
    json!({"defaultAction": "SCMP_ACT_ERRNO", "architectures": architectures, "syscalls": rules})
}

fn conditional_rules(is_admin: bool) -> Vec<Value> {
    let mut rules = Vec::new();
    let mut allow_if = |name: &str, operator: &str, value: i64| {
        let condition = json!({"index": 0, "op": operator, "value": value, "valueTwo": 0});
        rules.push(json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": [condition]}));
    };
    // All address families but AF_ALG and AF_VSOCK, between which lies AF_NFC.
    allow_if("socket", "SCMP_CMP_LT", libc::AF_ALG.into());
    allow_if("socket", "SCMP_CMP_EQ", libc::AF_NFC.into());
    allow_if("socket", "SCMP_CMP_GT", libc::AF_VSOCK.into());
    for personality in PERSONALITIES {
        allow_if("personality", "SCMP_CMP_EQ", personality);
    }
    if !is_admin {
        allow_if("clone", "SCMP_CMP_MASKED_EQ", NEW_NAMESPACES.into());
        // A filter cannot read its flags. On ENOSYS the C library falls back to `clone`.
        rules.push(json!({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSYS}));
    }
    rules
}

/// Makes a system call that is newer than all in the profile fail with ENOSYS, as runc does by itself. A C
/// library falls back to an older call only on that error. Nothing more is allowed than before.
///
/// A profile can name only known calls, so ENOSYS becomes the default, and the older calls get a rule.
pub fn with_enosys_for_new_calls(mut profile: Value) -> Value {
    let errno = profile["defaultErrnoRet"].as_i64().unwrap_or(libc::EPERM.into());
    if profile["defaultAction"] != "SCMP_ACT_ERRNO" || errno == i64::from(libc::ENOSYS) {
        return profile;
    }
    let mut rules = profile["syscalls"].as_array().cloned().unwrap_or_default();
    let named: BTreeSet<&str> = rules
        .iter()
        .filter_map(|rule| rule["names"].as_array())
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let newer: BTreeSet<&str> = RECENT.rsplit(' ').take_while(|name| !named.contains(name)).collect();
    let lists =
        [ALWAYS, ARCHITECTURES.1, NEVER, RECENT].into_iter().chain(BY_CAPABILITY.map(|(_, names)| names));
    let known = lists.flat_map(|names| names.split(' '));
    // On 32-bit x86, a rule for one of these two would override those for the calls that it multiplexes.
    let may_deny = |name: &&str| !["socketcall", "ipc"].contains(name);
    let denied: BTreeSet<&str> =
        known.filter(|name| !named.contains(name) && !newer.contains(name)).filter(may_deny).collect();
    let mut denials = vec![json!({"names": denied, "action": "SCMP_ACT_ERRNO", "errnoRet": errno})];
    for (name, mask, value) in usual_denials(&rules) {
        let condition = json!({"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": value});
        denials.push(
            json!({"names": [name], "action": "SCMP_ACT_ERRNO", "errnoRet": errno, "args": [condition]}),
        );
    }
    rules.extend(denials);
    (profile["defaultErrnoRet"], profile["syscalls"]) = (libc::ENOSYS.into(), rules.into());
    profile
}

/// For the calls whose first argument a profile restricts as the default one does: the masks and values of
/// what programs try in vain. They then get the profile's error, not ENOSYS.
fn usual_denials(rules: &[Value]) -> Vec<(&'static str, u64, u64)> {
    let rules_for = |rules: &[Value], name: &str| -> Vec<Value> {
        let names_it =
            |rule: &&Value| rule["names"].as_array().is_some_and(|all| all.iter().any(|it| it == name));
        rules.iter().filter(names_it).cloned().collect()
    };
    let default = conditional_rules(false);
    let flags = (0..32).map(|bit| 1 << bit).filter(|flag| NEW_NAMESPACES as u64 & flag != 0);
    let mut all: Vec<_> = flags.map(|flag| ("clone", flag, flag)).collect();
    all.extend([libc::AF_ALG, libc::AF_VSOCK].map(|family| ("socket", u64::MAX, family as u64)));
    // The highest bit tells it from the query.
    let no_randomization = libc::ADDR_NO_RANDOMIZE as u64;
    all.push(("personality", no_randomization | 1 << 31, no_randomization));
    all.retain(|(name, ..)| rules_for(rules, name) == rules_for(&default, name));
    all
}
