//! The pause image: one program of about two hundred bytes that sleeps and reaps orphans.
//!
//! A sandbox container only has to exist. The program ignores SIGCHLD, which makes the kernel reap orphans
//! when a pod's containers share a PID namespace. It exits on SIGTERM and SIGINT, and otherwise sleeps. It is
//! written as machine code, so that it needs no C library, and a sleeping pod costs one page of memory.

use crate::{Error, Image};

/// `sigaction(SIGCHLD, SIG_IGN)`, `sigaction(SIGTERM | SIGINT, exit)`, then `pause()` for ever.
const X86_64: &[u8] = &[
    0x48, 0x83, 0xec,
    0x20, // sub rsp, 32: space for a kernel sigaction {handler, flags, restorer, mask}
    0x48, 0xc7, 0x04, 0x24, 1, 0, 0, 0, // handler = SIG_IGN
    0x48, 0xc7, 0x44, 0x24, 0x08, 0, 0, 0, 0, // flags = 0
    0x48, 0xc7, 0x44, 0x24, 0x10, 0, 0, 0, 0, // restorer = 0
    0x48, 0xc7, 0x44, 0x24, 0x18, 0, 0, 0, 0, // mask = 0
    0xbf, 17, 0, 0, 0, // edi = SIGCHLD
    0x48, 0x89, 0xe6, // rsi = rsp
    0x31, 0xd2, // edx = 0
    0x41, 0xba, 8, 0, 0, 0, // r10d = sizeof mask
    0xb8, 13, 0, 0, 0, 0x0f, 0x05, // rt_sigaction
    0x48, 0x8d, 0x05, 0x33, 0, 0, 0, // rax = quit
    0x48, 0x89, 0x04, 0x24, // handler = quit
    0x48, 0xc7, 0x44, 0x24, 0x08, 0, 0, 0, 4, // flags = SA_RESTORER, which the kernel requires
    0x48, 0x89, 0x44, 0x24, 0x10, // restorer = quit
    0xbf, 15, 0, 0, 0, // edi = SIGTERM
    0xb8, 13, 0, 0, 0, 0x0f, 0x05, // rt_sigaction
    0xbf, 2, 0, 0, 0, // edi = SIGINT
    0xb8, 13, 0, 0, 0, 0x0f, 0x05, // rt_sigaction
    0xb8, 34, 0, 0, 0, 0x0f, 0x05, // sleep: pause
    0xeb, 0xf7, // jmp sleep
    0x31, 0xff, // quit: edi = 0
    0xb8, 60, 0, 0, 0, 0x0f, 0x05, // exit
];

/// The same for arm64, whose `sigaction` has the same layout. It has no `pause` call: `ppoll` on nothing
/// sleeps as well.
const AARCH64: &[u32] = &[
    0xd280_0029, // mov x9, #1: SIG_IGN
    0xa9be_7fe9, // stp x9, xzr, [sp, #-32]!: handler = SIG_IGN, flags = 0
    0xa901_7fff, // stp xzr, xzr, [sp, #16]: restorer = 0, mask = 0
    0xd280_0220, // mov x0, #17: SIGCHLD
    0x9100_03e1, // mov x1, sp
    0xd280_0002, // mov x2, #0
    0xd280_0103, // mov x3, #8: sizeof mask
    0xd280_10c8, // mov x8, #134: rt_sigaction
    0xd400_0001, // svc #0
    0x1000_01a9, // adr x9, quit
    0xf900_03e9, // str x9, [sp]: handler = quit
    0xd280_01e0, // mov x0, #15: SIGTERM
    0xd400_0001, // svc #0
    0xd280_0040, // mov x0, #2: SIGINT
    0xd400_0001, // svc #0
    0xd280_0000, // sleep: mov x0, #0: no descriptors
    0xd280_0001, // mov x1, #0
    0xd280_0002, // mov x2, #0: no timeout
    0xd280_0003, // mov x3, #0: no mask
    0xd280_0928, // mov x8, #73: ppoll
    0xd400_0001, // svc #0
    0x17ff_fffa, // b sleep
    0xd280_0000, // quit: mov x0, #0
    0xd280_0ba8, // mov x8, #93: exit
    0xd400_0001, // svc #0
];

/// A static ELF executable of one segment around `code`.
fn elf(machine: u16, page_size: u64, code: &[u8]) -> Vec<u8> {
    const BASE: u64 = 0x40_0000;
    const HEADERS: u64 = 64 + 56;
    let size = HEADERS + code.len() as u64;
    let mut out = vec![0x7f, b'E', b'L', b'F', 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    out.extend(2u16.to_le_bytes()); // ET_EXEC
    out.extend(machine.to_le_bytes());
    out.extend(1u32.to_le_bytes());
    out.extend((BASE + HEADERS).to_le_bytes()); // entry
    out.extend(64u64.to_le_bytes()); // program headers follow the ELF header
    out.extend(0u64.to_le_bytes()); // no sections
    out.extend(0u32.to_le_bytes());
    for half in [64u16, 56, 1, 64, 0, 0] {
        out.extend(half.to_le_bytes());
    }
    out.extend(1u32.to_le_bytes()); // PT_LOAD
    out.extend(5u32.to_le_bytes()); // readable, executable
    for word in [0, BASE, BASE, size, size, page_size] {
        out.extend(word.to_le_bytes());
    }
    out.extend(code);
    out
}

/// The pause program for this machine.
///
/// # Errors
/// On an architecture for which no program is built in.
pub fn program() -> Result<Vec<u8>, Error> {
    program_for(std::env::consts::ARCH)
}

/// The pause program for `x86_64` or `aarch64`.
///
/// # Errors
/// For any other architecture.
pub fn program_for(architecture: &str) -> Result<Vec<u8>, Error> {
    match architecture {
        "x86_64" => Ok(elf(62, 0x1000, X86_64)),
        // Kernels for arm64 have pages of up to 64 KiB.
        "aarch64" => {
            Ok(elf(183, 0x1_0000, &AARCH64.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>()))
        }
        other => Err(Error::Architecture(other.to_owned())),
    }
}

/// The pause image under the given reference.
///
/// # Errors
/// As [`program`].
pub fn pause(name: &str) -> Result<Image, Error> {
    Ok(image_of(name, program()?))
}

/// The pause image with a program from [`program_for`].
pub fn image_of(name: &str, program: Vec<u8>) -> Image {
    Image::new(name).entrypoint(&["/pause"]).user("65535:65535").file("/pause", program, 0o755)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    /// The signals in a line of `/proc/PID/status`.
    fn signals(status: &str, field: &str) -> u64 {
        let mask = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap()
    }

    #[test]
    fn it_reaps_sleeps_until_terminated_and_exits_with_zero() {
        if !prerequisites::is_native("a view of another process's system call") {
            return;
        }
        // With the numbers of the system calls in which the program, or the emulator for it, sleeps.
        let sleeping = if cfg!(target_arch = "aarch64") { ["73 ", "133 "] } else { ["34 ", "271 "] };
        for (architecture, signal) in
            ["x86_64", "aarch64"].into_iter().flat_map(|it| [(it, "-TERM"), (it, "-INT")])
        {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("pause");
            std::fs::write(&path, program_for(architecture).unwrap()).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
            let mut child = if architecture == std::env::consts::ARCH {
                Command::new(&path).spawn().unwrap()
            } else {
                let emulator = format!("qemu-{architecture}-static");
                Command::new(emulator)
                    .arg(&path)
                    .spawn()
                    .expect("`cargo xtask test` installs qemu-user-static")
            };
            let pid = child.id();
            let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
            while !sleeping.iter().any(|number| read("syscall").starts_with(number)) {
                assert_eq!(child.try_wait().unwrap(), None, "{architecture}");
                std::thread::yield_now();
            }
            let ignored = signals(&read("status"), "SigIgn:");
            assert!(Command::new("kill").args([signal, &pid.to_string()]).status().unwrap().success());
            assert_eq!(child.wait().unwrap().code(), Some(0), "{architecture} {signal}");
            assert_ne!(ignored & 1 << 16, 0, "{architecture} does not ignore SIGCHLD");
        }
    }

    #[test]
    fn another_architecture_gets_instructions() {
        assert!(program_for("riscv64").unwrap_err().to_string().contains("--pause-image"));
    }
}
