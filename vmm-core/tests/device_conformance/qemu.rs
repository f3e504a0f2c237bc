//! QEMU as a child process, driven by its qtest protocol.
//!
//! Debian 12's QEMU has no qtest accelerator, so the machine runs under TCG with firmware that halts at once, and its clocks
//! run in real time. Its RAM is a file that both processes use.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::process::{Child, Command};

use crate::guest::{Hardware, LIMIT, MAC, Machine, RAM_BYTES, SLOT, open};

const HLT: u8 = 0xf4;

pub(crate) struct Qemu {
    child: Child,
    channel: RefCell<BufReader<UnixStream>>,
    /// The level and the rises of each input of the I/O APIC.
    lines: RefCell<BTreeMap<u32, (bool, u64)>>,
    ram: File,
    wire: UnixDatagram,
}

/// Files are named relative to QEMU's working directory.
fn arguments(hardware: Hardware) -> String {
    let drive = "-drive if=none,id=disk,file=disk,format=raw,cache=unsafe";
    let ahci = format!("-device ich9-ahci,id=ahci,addr={SLOT}");
    let mac = MAC.map(|byte| format!("{byte:02x}")).join(":");
    let device = match hardware {
        Hardware::SataDisk => format!("{ahci} {drive} -device ide-hd,bus=ahci.0,drive=disk"),
        Hardware::SataCdrom => {
            format!("{ahci} {drive},readonly=on -device ide-cd,bus=ahci.0,drive=disk")
        }
        Hardware::VirtioDisk => format!(
            "{drive} -device virtio-blk-pci,addr={SLOT},drive=disk,num-queues=4,ioeventfd=off"
        ),
        Hardware::E1000 => format!(
            "-netdev dgram,id=wire,local.type=unix,local.path=nic,remote.type=unix,remote.path=wire \
             -device e1000,addr={SLOT},netdev=wire,mac={mac},romfile="
        ),
        Hardware::Xhci => format!(
            "-device qemu-xhci,id=xhci,addr={SLOT},p2=5,p3=4 \
             -device usb-tablet,bus=xhci.0,usb_version=1"
        ),
        Hardware::Vga => format!("-device VGA,addr={SLOT},romfile="),
        Hardware::Platform => String::new(),
    };
    let mib = RAM_BYTES >> 20;
    format!(
        "-nodefaults -no-user-config -display none -accel tcg -bios firmware -m {mib}M \
         -object memory-backend-file,id=ram,size={mib}M,mem-path=ram,share=on \
         -machine q35,vmport=off,memory-backend=ram -qtest stdio -qtest-log none {device}"
    )
}

fn suffix(bytes: usize) -> char {
    match bytes {
        1 => 'b',
        2 => 'w',
        _ => 'l',
    }
}

impl Qemu {
    pub(crate) fn start(hardware: Hardware, directory: &Path) -> Self {
        std::fs::write(directory.join("firmware"), vec![HLT; 64 << 10]).unwrap();
        let ram = open(&directory.join("ram"));
        ram.set_len(RAM_BYTES.into()).unwrap();
        let wire = UnixDatagram::bind(directory.join("wire")).unwrap();
        let (channel, stdio) = UnixStream::pair().unwrap();
        channel.set_read_timeout(Some(LIMIT)).unwrap();
        let qemu = Self {
            child: Command::new("qemu-system-x86_64")
                .args(arguments(hardware).split_whitespace())
                .current_dir(directory)
                .stdin(OwnedFd::from(stdio.try_clone().unwrap()))
                .stdout(OwnedFd::from(stdio))
                .spawn()
                .expect("cannot start qemu-system-x86_64: install the package qemu-system-x86"),
            channel: RefCell::new(BufReader::new(channel)),
            lines: RefCell::default(),
            ram,
            wire,
        };
        qemu.call("irq_intercept_in ioapic");
        if hardware == Hardware::E1000 {
            qemu.wire.connect(directory.join("nic")).unwrap();
        }
        qemu
    }

    /// Sends a command, and gives what follows the "OK". Changes of interrupt lines arrive in between.
    fn call(&self, command: &str) -> String {
        let mut channel = self.channel.borrow_mut();
        channel.get_mut().write_all(format!("{command}\n").as_bytes()).expect("QEMU runs");
        loop {
            let mut line = String::new();
            channel.read_line(&mut line).expect("QEMU answers");
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["IRQ", change, gsi] => {
                    let mut lines = self.lines.borrow_mut();
                    let (is_high, edges) = lines.entry(gsi.parse().unwrap()).or_default();
                    *is_high = change == "raise";
                    *edges += u64::from(*is_high);
                }
                ["OK"] => return String::new(),
                ["OK", value] => return value.to_owned(),
                _ => panic!("QEMU answers {line:?} to {command:?}; see its messages above"),
            }
        }
    }
}

impl Machine for Qemu {
    fn read(&self, is_port: bool, address: u32, bytes: usize) -> u32 {
        let verb = if is_port { "in" } else { "read" };
        let value = self.call(&format!("{verb}{} {address:#x}", suffix(bytes)));
        u32::from_str_radix(value.trim_start_matches("0x"), 16).unwrap()
    }

    fn write(&self, is_port: bool, address: u32, bytes: usize, value: u32) {
        let verb = if is_port { "out" } else { "write" };
        let value = value & (u32::MAX >> (32 - 8 * bytes));
        self.call(&format!("{verb}{} {address:#x} {value:#x}", suffix(bytes)));
    }

    fn load(&self, address: u32, data: &mut [u8]) {
        self.ram.read_exact_at(data, address.into()).unwrap();
    }

    fn store(&self, address: u32, data: &[u8]) {
        self.ram.write_all_at(data, address.into()).unwrap();
    }

    fn line(&self, gsi: u32) -> (bool, u64) {
        // Any command collects the changes up to now.
        self.call("endianness");
        self.lines.borrow().get(&gsi).copied().unwrap_or_default()
    }

    fn wire(&self) -> (&UnixDatagram, usize) {
        (&self.wire, 0)
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
