//! What the nodes boot and run: kernel and initramfs (made by scripts under `deploy/`, kept in the
//! cache) and the programs with their libraries (copied into the lab's folder, stripped).

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};

/// The repository that is worked in: of the crate that cargo runs, as `deploy/lab` says it, or else
/// the one this was built from, which may be gone.
#[must_use]
pub fn repository() -> PathBuf {
    let crate_folder =
        std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    PathBuf::from(crate_folder).join("..")
}

/// A folder with a kernel and an initramfs.
#[derive(Debug, Clone)]
pub struct BootFiles {
    /// A bzImage, or an ELF image with a PVH entry point.
    pub kernel: PathBuf,
    /// The initramfs.
    pub initrd: PathBuf,
}

/// The node's boot files; made if they are missing or old.
///
/// # Errors
/// If the script fails; it has said why.
pub fn node_image() -> anyhow::Result<BootFiles> {
    let folder = super::state::cache().join("images/node");
    run_script("deploy/node/build", &[folder.as_os_str()])?;
    Ok(BootFiles { kernel: folder.join("kernel"), initrd: folder.join("node.cpio") })
}

/// The test guest's boot files; made if they are missing or old.
///
/// # Errors
/// If the script fails, or the guest's probe is not built.
pub fn guest_image() -> anyhow::Result<BootFiles> {
    build_guest("guest", &["cloud-amd64"])
}

/// The test guest's boot files with another of Debian's kernels: `amd64` or `rt-amd64`; behind a second word, `other`, that
/// of another release than this machine's.
///
/// # Errors
/// As [`guest_image`].
pub fn guest_image_with(kernel: &[&str]) -> anyhow::Result<BootFiles> {
    build_guest(&format!("guest-{}", kernel.join("-")), kernel)
}

fn build_guest(name: &str, kernel: &[&str]) -> anyhow::Result<BootFiles> {
    let folder = super::state::cache().join("images").join(name);
    let probe = program("guest-probe")?;
    let mut arguments = vec![folder.as_os_str(), probe.as_os_str()];
    arguments.extend(kernel.iter().map(|word| OsStr::new(*word)));
    run_script("deploy/guest/build", &arguments)?;
    Ok(BootFiles { kernel: folder.join("vmlinuz"), initrd: folder.join("guest.cpio") })
}

pub(super) fn run_script(script: &str, arguments: &[&std::ffi::OsStr]) -> anyhow::Result<()> {
    let path = repository().join(script);
    let status = Command::new(&path).args(arguments).stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot run {}", path.display()))?;
    ensure!(status.success(), "{script} failed ({status})");
    Ok(())
}

/// The directory of this build's programs, such as `target/release`.
///
/// # Errors
/// If the path of the running program is unknown.
pub fn profile_directory() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let folder = own.parent().context("this program has no folder")?;
    // Cargo leaves tests and benchmarks in `build/PACKAGE/HASH/out`.
    let build =
        folder.ancestors().nth(3).filter(|it| it.ends_with("build") && folder.ends_with("out"));
    Ok(build.and_then(Path::parent).unwrap_or(folder).to_owned())
}

/// A program that this build made, or the one in the folder that `HOLDFAST_PROGRAMS` names.
///
/// # Errors
/// If it is not built.
pub fn program(name: &str) -> anyhow::Result<PathBuf> {
    if let Some(folder) = std::env::var_os("HOLDFAST_PROGRAMS") {
        let path = PathBuf::from(folder).join(name);
        ensure!(path.is_file(), "{} is not there (HOLDFAST_PROGRAMS)", path.display());
        return Ok(path);
    }
    let path = profile_directory()?.join(name);
    if !path.is_file() {
        bail!("{} is not built: run `cargo build --release --bins`", path.display());
    }
    Ok(path)
}

/// Fills `folder` with the programs for the nodes: `bin/`, and `root/` with their libraries.
///
/// # Errors
/// If a program is not built, or `strip` or `ldd` fail.
pub fn collect_programs(folder: &Path, names: &[&str]) -> anyhow::Result<()> {
    std::fs::create_dir_all(folder.join("bin"))?;
    for name in names {
        let from = program(name)?;
        let to = folder.join("bin").join(name);
        let new = to.with_extension("new");
        let status = Command::new("strip").arg("-o").arg(&new).arg(&from).status();
        ensure!(
            status.context("strip is missing: run deploy/setup")?.success(),
            "strip {name} failed"
        );
        std::fs::rename(new, to)?;
        copy_to_root(folder, &libraries(&from)?)?;
    }
    Ok(())
}

/// Gives the nodes this machine's programs for imports, if it has them. BusyBox has the other decompressors.
pub(super) fn collect_converters(folder: &Path) -> anyhow::Result<()> {
    for name in ["qemu-img", "zstd", "lz4"] {
        let path = Path::new("/usr/bin").join(name);
        if path.exists() {
            copy_to_root(folder, &libraries(&path)?)?;
            copy_to_root(folder, &[path])?;
        }
    }
    Ok(())
}

/// Puts the manual that `HOLDFAST_MANUAL` names, if any, where the agent in `bin/` looks for it.
pub(super) fn collect_manual(folder: &Path) -> anyhow::Result<()> {
    let manual = std::env::var_os("HOLDFAST_MANUAL").filter(|value| !value.is_empty());
    let Some(manual) = manual else { return Ok(()) };
    let to = folder.join("share/holdfast/manual");
    std::fs::create_dir_all(&to)?;
    let status = Command::new("cp").arg("-rLT").arg(manual).arg(to).status().context("cp")?;
    ensure!(status.success(), "cannot copy the directory that HOLDFAST_MANUAL names");
    Ok(())
}

/// Copies files of this machine to the same paths in the nodes.
fn copy_to_root(folder: &Path, files: &[PathBuf]) -> anyhow::Result<()> {
    for file in files {
        let to = folder.join("root").join(file.strip_prefix("/")?);
        if !to.exists() {
            std::fs::create_dir_all(to.parent().context("a file without a directory")?)?;
            std::fs::copy(file, &to).with_context(|| format!("copying {}", file.display()))?;
        }
    }
    Ok(())
}

/// Puts the firmware that VMs start their disks with, BIOS and UEFI, where a node's packages have it.
///
/// # Errors
/// If it is not installed here.
pub fn collect_firmware(folder: &Path) -> anyhow::Result<()> {
    for path in [
        "usr/share/seabios/bios-256k.bin",
        "usr/share/OVMF/OVMF_CODE_4M.fd",
        "usr/share/OVMF/OVMF_VARS_4M.fd",
    ] {
        let (from, to) = (Path::new("/").join(path), folder.join("root").join(path));
        std::fs::create_dir_all(to.parent().context("a file without a folder")?)?;
        std::fs::copy(&from, to)
            .with_context(|| format!("copying {}: run deploy/setup", from.display()))?;
    }
    Ok(())
}

/// memtest86+ as Debian has it: it starts by Linux's boot protocol, as a kernel does.
///
/// # Errors
/// If its package cannot be fetched.
pub fn memtest() -> anyhow::Result<PathBuf> {
    let script = repository().join("deploy/package");
    let output =
        Command::new(&script).args(["memtest86+", "boot"]).stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {}", script.display()))?;
    ensure!(output.status.success(), "deploy/package failed ({})", output.status);
    let folder = PathBuf::from(String::from_utf8(output.stdout)?.trim_end());
    Ok(folder.join("boot/memtest86+x64.bin"))
}

/// The test guest's initramfs with Debian's guest agent in it, and a disk with a file system for it.
///
/// # Errors
/// If the script fails: the agent's package cannot be fetched, say.
pub fn guest_with_agent(initrd: &Path, disk: &Path) -> anyhow::Result<()> {
    let image = guest_image()?;
    let arguments = [initrd.as_os_str(), disk.as_os_str(), image.initrd.as_os_str()];
    run_script("deploy/guest/agent", &arguments)
}

/// The test guest with the running program, the benchmarks', in the initramfs `initrd`: it measures its kernel's TLS there.
/// `other_release`: with the kernel of another Debian release than this machine's.
///
/// # Errors
/// If the script fails: a kernel cannot be fetched, say.
pub fn guest_with_ktls(initrd: &Path, other_release: bool) -> anyhow::Result<BootFiles> {
    let image = match other_release {
        true => guest_image_with(&["cloud-amd64", "other"])?,
        false => guest_image()?,
    };
    let program = std::env::current_exe()?;
    let mut arguments = vec![initrd.as_os_str(), image.initrd.as_os_str(), program.as_os_str()];
    if other_release {
        arguments.push(OsStr::new("other"));
    }
    run_script("deploy/guest/ktls", &arguments)?;
    Ok(BootFiles { kernel: image.kernel, initrd: initrd.to_owned() })
}

/// A disk from which a BIOS boots the test guest by its own boot loader, as an installed system.
///
/// # Errors
/// If the script fails.
pub fn bootable_disk(image: &Path, cmdline: &str) -> anyhow::Result<()> {
    bootable("deploy/guest/disk", image, cmdline)
}

/// A disk from which UEFI firmware boots the test guest, with all that Debian's installer puts there for that.
///
/// # Errors
/// If the script fails: a package cannot be fetched, say.
pub fn installed_disk(image: &Path, cmdline: &str) -> anyhow::Result<()> {
    bootable("deploy/guest/uefi", image, cmdline)
}

/// The image of a CD-ROM that boots the test guest, as an installer's does.
///
/// # Errors
/// If the script fails.
pub fn bootable_cdrom(image: &Path, cmdline: &str) -> anyhow::Result<()> {
    bootable("deploy/guest/iso", image, cmdline)
}

/// The image of a CD-ROM that starts Debian's installer with this kernel command line.
///
/// # Errors
/// If the script fails: the installer's package cannot be fetched, say.
pub fn installers_cdrom(image: &Path, cmdline: &str) -> anyhow::Result<()> {
    run_script("deploy/guest/installer", &[image.as_os_str(), cmdline.as_ref()])
}

/// A disk with a whole Debian that cloud-init sets up: the raw image that `HOLDFAST_CLOUD_IMAGE` names, or one that is made of
/// packages as those are.
///
/// # Errors
/// If that cannot be read, or the script fails.
pub fn cloud_image(image: &Path) -> anyhow::Result<()> {
    match std::env::var_os("HOLDFAST_CLOUD_IMAGE") {
        Some(own) => std::fs::copy(own, image).map(drop).context("HOLDFAST_CLOUD_IMAGE"),
        None => run_script("deploy/guest/cloud", &[image.as_os_str()]),
    }
}

fn bootable(script: &str, image: &Path, cmdline: &str) -> anyhow::Result<()> {
    let BootFiles { kernel, initrd } = guest_image()?;
    let arguments = [image.as_os_str(), kernel.as_os_str(), initrd.as_os_str(), cmdline.as_ref()];
    run_script(script, &arguments)
}

/// The shared libraries of a program, and the loader.
///
/// # Errors
/// If `ldd` fails.
pub fn libraries(program: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let output = Command::new("ldd").arg(program).output()?;
    ensure!(output.status.success(), "ldd {} failed", program.display());
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(text.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect())
}
