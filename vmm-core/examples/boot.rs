//! Boots a guest on this host's KVM and connects its serial line to the terminal. A tool for
//! trying kernels and images by hand and in the lab:
//!
//! ```text
//! boot --kernel vmlinuz --initrd initrd.img --cmdline 'console=ttyS0' --cpus 4 --memory 256
//! boot --firmware test.bin --memory 16
//! boot --uefi /usr/share/OVMF/OVMF_CODE_4M.fd --variables copy-of-OVMF_VARS_4M.fd --disk installed.raw
//! boot --q35 --firmware /usr/share/seabios/bios-256k.bin --cdrom install.iso:sata --restore-every 2000
//! ```
//! Memory is in MiB; with `--memory-max` the guest comes to that while it runs. A kernel is a bzImage, or an ELF image with
//! a PVH entry. `--disk FILE[:ro]` may be given more than once, as may `--tap INTERFACE`; `--console` adds a virtio console
//! that echoes. `--save FOLDER --save-at TEXT` saves the VM, in a new folder, when it has printed TEXT on its serial line,
//! and ends; `--restore FOLDER` goes on with it. `--power-button-at TEXT` presses the button.
//! `--restore-every MS` saves the running VM to temporary files, and goes on in a new machine, again and again.
//! `--cdrom FILE` adds a CD-ROM drive. The flags of the Q35 machine are in `boot/pc.rs` and `boot/display.rs`.
//! Exit status: 0 after a shutdown, 3 after a reset with `--no-reboot`, 1 after anything else.

#[path = "boot/display.rs"]
mod display;
#[path = "boot/pc.rs"]
mod pc;
#[path = "boot/terminal.rs"]
mod terminal;

use std::fs::{File, OpenOptions};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kvm_ioctls::Kvm;
use vmm_core::boot::BootSource;
use vmm_core::machine::{Machine, MachineConfig, MachineEvent};
use vmm_core::memory::fault::Userfault;
use vmm_core::migrate::Pagemap;
use vmm_core::saved::{Loading, MEMORY_FILES, SavedFiles};
use vmm_core::virtio::{BalloonControl, BlockConfig, ConsolePort, Image, NetConfig, Tap};

use terminal::{Awaited, Terminal};

type AnyError = Box<dyn std::error::Error>;

#[derive(Default)]
struct Options {
    kernel: Option<String>,
    firmware: Option<String>,
    uefi: Option<String>,
    variables: Option<String>,
    initrd: Option<String>,
    cmdline: String,
    cpus: u8,
    memory_mib: u64,
    memory_max_mib: u64,
    disks: Vec<String>,
    cdroms: Vec<String>,
    taps: Vec<String>,
    console: bool,
    save: Option<String>,
    save_at: Option<String>,
    restore: Option<String>,
    button_at: Option<String>,
    no_reboot: bool,
    restore_every: Option<Duration>,
    pc: pc::Options,
}

fn options() -> Result<Options, AnyError> {
    let mut options = Options { cpus: 1, memory_mib: 256, ..Options::default() };
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--no-reboot" => options.no_reboot = true,
            "--console" => options.console = true,
            _ if options.pc.switch(&name) => (),
            _ => set(&mut options, &name, &mut arguments)?,
        }
    }
    Ok(options)
}

fn set(
    options: &mut Options,
    name: &str,
    arguments: &mut impl Iterator<Item = String>,
) -> Result<(), AnyError> {
    let value = arguments.next().ok_or_else(|| format!("{name} needs a value"))?;
    match name {
        "--kernel" => options.kernel = Some(value),
        "--firmware" => options.firmware = Some(value),
        "--uefi" => options.uefi = Some(value),
        "--variables" => options.variables = Some(value),
        "--initrd" => options.initrd = Some(value),
        "--cmdline" => options.cmdline = value,
        "--cpus" => options.cpus = value.parse()?,
        "--memory" => options.memory_mib = value.parse()?,
        "--memory-max" => options.memory_max_mib = value.parse()?,
        "--disk" => options.disks.push(options.pc.disk(&value)),
        "--cdrom" => options.cdroms.push(options.pc.cdrom(&value)),
        "--tap" => options.taps.push(options.pc.nic(&value)),
        "--save" => options.save = Some(value),
        "--save-at" => options.save_at = Some(value),
        "--restore" => options.restore = Some(value),
        "--power-button-at" => options.button_at = Some(value),
        "--restore-every" => options.restore_every = Some(Duration::from_millis(value.parse()?)),
        _ => options.pc.set(name, value)?,
    }
    Ok(())
}

fn config(options: &Options) -> Result<MachineConfig, AnyError> {
    let open = |path: &String| File::open(path).map_err(|error| format!("{path}: {error}"));
    let boot = match (&options.kernel, &options.firmware, &options.uefi) {
        (Some(kernel), None, None) => BootSource::Linux {
            kernel: open(kernel)?,
            initrd: options.initrd.as_ref().map(open).transpose()?,
            cmdline: options.cmdline.clone(),
        },
        (None, Some(firmware), None) => BootSource::Firmware(open(firmware)?),
        (None, None, Some(firmware)) => BootSource::Uefi(open(firmware)?),
        _ => return Err("give one of --kernel, --firmware and --uefi".into()),
    };
    let mut config = MachineConfig::new(options.cpus, options.memory_mib << 20, boot);
    config.memory_max_bytes = options.memory_max_mib << 20;
    config.balloon = Some(BalloonControl::new()?);
    if let Some(path) = &options.variables {
        config.variables = Some(Image::open(Path::new(path), false)?);
    }
    for (index, disk) in options.disks.iter().enumerate() {
        let (path, read_only) = match disk.strip_suffix(":ro") {
            Some(path) => (path, true),
            None => (disk.as_str(), false),
        };
        let file = File::options().read(true).write(!read_only).open(path)?;
        let image = Image::from_file(file, Path::new(path), read_only)?;
        config.disks.push(BlockConfig { image, serial: format!("disk{index}") });
    }
    for path in &options.cdroms {
        config.cdroms.push(Image::from_file(open(path)?, Path::new(path), true)?);
    }
    if options.console {
        let port = ConsolePort::new()?;
        config.console = Some(port.clone());
        std::thread::spawn(move || echo_console(&port));
    }
    for (index, name) in (1_u8..).zip(&options.taps) {
        let mac = [0x52, 0x54, 0, 0, 0, index];
        config.nics.push(NetConfig { tap: Tap::open(name)?, vhost: Vec::new(), mac, mtu: None });
    }
    Ok(config)
}

/// Prints what the guest writes to the virtio console, and sends it back.
fn echo_console(port: &ConsolePort) {
    let mut bytes = [0; 4096];
    loop {
        let count = port.read_output(&mut bytes, Duration::from_secs(60));
        if count == 0 {
            continue;
        }
        eprintln!("boot: console: {}", String::from_utf8_lossy(&bytes[..count]));
        port.write_input(&bytes[..count]);
    }
}

/// A machine that boots, or one for a saved state.
fn create(
    kvm: &Kvm,
    options: &Options,
    is_incoming: bool,
) -> Result<(Arc<Machine>, Receiver<MachineEvent>), AnyError> {
    let config = config(options)?;
    let (machine, events) = match (options.pc.config(&config)?, is_incoming) {
        (None, false) => Machine::create(kvm, config),
        (None, true) => Machine::create_incoming(kvm, config),
        (Some(pc), false) => Machine::create_pc(kvm, config, pc),
        (Some(pc), true) => Machine::create_pc_incoming(kvm, config, pc),
    }?;
    Ok((Arc::new(machine), events))
}

/// Lets a machine run that was created or restored.
fn start(machine: &Machine, options: &Options, terminal: &mut Terminal) -> Result<(), AnyError> {
    if options.memory_max_mib > 0 {
        machine.set_memory(options.memory_max_mib << 20)?;
    }
    machine.lock_images()?;
    terminal.connect(machine);
    machine.resume()?;
    Ok(options.pc.display.serve(machine)?)
}

/// Saves a paused machine to temporary files, and ends it: its images and taps are free then.
fn save_and_end(machine: Arc<Machine>) -> Result<SavedFiles, AnyError> {
    let memory: Result<_, _> = (0..MEMORY_FILES).map(|_| tempfile::tempfile()).collect();
    let files = SavedFiles { memory: memory?, state: tempfile::tempfile()? };
    let memory: Result<_, _> = files.memory.iter().map(File::try_clone).collect();
    let same = SavedFiles { memory: memory?, state: files.state.try_clone()? };
    machine.save(same, Pagemap::open().ok().as_ref())?;
    machine.unlock_images()?;
    machine.stop()?;
    Ok(files)
}

/// The files of a saved VM.
fn saved_files(folder: &str, options: &OpenOptions) -> std::io::Result<SavedFiles> {
    let open = |name: String| options.open(Path::new(folder).join(name));
    let memory = (0..MEMORY_FILES).map(|index| open(format!("memory-{index}")));
    Ok(SavedFiles { memory: memory.collect::<Result<_, _>>()?, state: open("state".to_owned())? })
}

/// Says when all memory is there of a VM that runs already. One whose memory cannot be read ends.
fn wait_loaded(machine: &Arc<Machine>, loading: Option<Loading>, begun: Instant) {
    let machine = Arc::clone(machine);
    std::thread::spawn(move || {
        if let Some(loading) = loading
            && let Err(error) = machine.wait_loaded(loading)
        {
            eprintln!("boot: {error:?}");
            std::process::exit(1);
        }
        eprintln!("boot: all of its memory is there after {} ms", begun.elapsed().as_millis());
    });
}

fn main() -> Result<ExitCode, AnyError> {
    let options = options()?;
    let kvm = Kvm::new().map_err(|error| format!("/dev/kvm: {error}"))?;
    let begun = Instant::now();
    let (mut machine, mut events) = create(&kvm, &options, options.restore.is_some())?;
    let mut loading = None;
    if let Some(folder) = &options.restore {
        // Who may not answer page faults reads all of it first, and so does who saves it again.
        let faults = Userfault::open().ok().filter(|_| options.restore_every.is_none());
        let files = saved_files(folder, File::options().read(true))?;
        loading = machine.restore(files, faults.map(Arc::new))?;
    }
    let save_at = Awaited::new(options.save_at.as_ref());
    let button_at = Awaited::new(options.button_at.as_ref());
    let awaited = [&save_at, &button_at].into_iter().flatten().cloned();
    let mut terminal = Terminal::new(awaited.collect());
    start(&machine, &options, &mut terminal)?;
    eprintln!("boot: running after {} ms", begun.elapsed().as_millis());
    if options.restore.is_some() {
        wait_loaded(&machine, loading, begun);
    }
    let mut button = button_at;
    let (mut resumed, mut restores) = (Instant::now(), 0_u64);
    loop {
        match events.recv_timeout(Duration::from_millis(20)) {
            Ok(MachineEvent::Reset(cause)) => {
                eprintln!("boot: reset ({cause:?}) after {} ms", begun.elapsed().as_millis());
                if options.no_reboot {
                    return Ok(ExitCode::from(3));
                }
                machine.reset()?;
            }
            Ok(event) => {
                eprintln!("boot: {event:?} after {} ms", begun.elapsed().as_millis());
                let shutdown = event == MachineEvent::Shutdown;
                return Ok(ExitCode::from(u8::from(!shutdown)));
            }
            Err(RecvTimeoutError::Disconnected) => return Err("the machine is gone".into()),
            Err(RecvTimeoutError::Timeout) => {}
        }
        let printed = |awaited: &Arc<Awaited>| awaited.is_printed();
        if button.take_if(|button| printed(button)).is_some() {
            eprintln!("boot: power button, listened to: {}", machine.press_power_button());
        }
        if let Some(folder) = &options.save
            && save_at.as_ref().is_some_and(printed)
        {
            let asked = Instant::now();
            machine.pause()?;
            std::fs::create_dir(folder)?;
            let files = saved_files(folder, File::options().write(true).create_new(true))?;
            machine.save(files, Pagemap::open().ok().as_ref())?;
            eprintln!("boot: saved in {} ms", asked.elapsed().as_millis());
            return Ok(ExitCode::SUCCESS);
        }
        if options.restore_every.is_some_and(|every| resumed.elapsed() >= every) {
            let asked = Instant::now();
            machine.pause()?;
            // The event that has halted it comes first.
            if machine.is_halted() {
                continue;
            }
            terminal.disconnect();
            let files = save_and_end(machine)?;
            (machine, events) = create(&kvm, &options, true)?;
            machine.restore(files, None)?;
            start(&machine, &options, &mut terminal)?;
            (resumed, restores) = (Instant::now(), restores + 1);
            eprintln!("boot: restore {restores} took {} ms", asked.elapsed().as_millis());
        }
    }
}
