//! The registers of the controller and its one port (AHCI 1.3.1 §3), and which command may start when.
//!
//! Invariants
//! - NCQ commands run together; any other command runs alone. They start in the order of their issue.
//! - A failure is reported only when no other command is in flight. The port then halts until the driver restarts it.
//! - A port that is stopped or reset with commands in flight stays busy until they have ended, and discards their
//!   results. So a driver never reuses their buffers early, and an old write never overtakes a new one.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use vm_memory::{Bytes, GuestAddress};

use super::command::{Command, DriveState, Frames, Reply};
use crate::memory::GuestMemory;
use crate::virtio::Postponed;
use crate::virtio::Sense;

/// Offsets of the registers.
pub(super) mod reg {
    pub(crate) const CAP: u64 = 0x00;
    pub(crate) const GHC: u64 = 0x04;
    pub(crate) const IS: u64 = 0x08;
    pub(crate) const PI: u64 = 0x0c;
    pub(crate) const VS: u64 = 0x10;
    pub(crate) const CLB: u64 = 0x100;
    pub(crate) const CLBU: u64 = 0x104;
    pub(crate) const FB: u64 = 0x108;
    pub(crate) const FBU: u64 = 0x10c;
    pub(crate) const PORT_IS: u64 = 0x110;
    pub(crate) const IE: u64 = 0x114;
    pub(crate) const CMD: u64 = 0x118;
    pub(crate) const TFD: u64 = 0x120;
    pub(crate) const SIG: u64 = 0x124;
    pub(crate) const SSTS: u64 = 0x128;
    pub(crate) const SCTL: u64 = 0x12c;
    pub(crate) const SACT: u64 = 0x134;
    pub(crate) const CI: u64 = 0x138;
}

/// 64-bit addresses, NCQ, command list override, 6 Gbit/s, AHCI only, multi-block PIO, 32 slots, one port.
const CAPABILITIES: u32 = 0xc134_9f00;
const VERSION: u32 = 0x0001_0300;
const SLOTS: u8 = 32;

const GHC_RESET: u32 = 1 << 0;
const GHC_INTERRUPTS: u32 = 1 << 1;
const GHC_AHCI: u32 = 1 << 31;

const CMD_START: u32 = 1 << 0;
/// The drive is always powered and spun up.
const CMD_POWERED: u32 = 0b110;
const CMD_OVERRIDE: u32 = 1 << 3;
const CMD_RECEIVE: u32 = 1 << 4;
const CMD_RECEIVING: u32 = 1 << 14;
const CMD_RUNNING: u32 = 1 << 15;
/// Also "the drive is ATAPI" and its LED, which have no effect.
const CMD_WRITABLE: u32 = CMD_START | CMD_RECEIVE | (0b11 << 24);

const IS_REGISTER: u32 = 1 << 0;
const IS_PIO_SETUP: u32 = 1 << 1;
const IS_DEVICE_BITS: u32 = 1 << 3;
const IS_HOST_BUS_FATAL: u32 = 1 << 29;
const IS_TASK_FILE_ERROR: u32 = 1 << 30;
const IE_WRITABLE: u32 = 0xfdc0_00ff;

const BUSY: u8 = 0x80;
/// A drive is present, at 6 Gbit/s, and active.
const LINK_UP: u32 = 0x133;
const LINK_OFFLINE: u32 = 4;

/// Offsets in the area of received frames.
const PIO_SETUP_FIS: u64 = 0x20;
const REGISTER_FIS: u64 = 0x40;
const DEVICE_BITS_FIS: u64 = 0x58;

/// What is saved. No command is in flight then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Registers {
    interrupts_enabled: bool,
    /// The port's bit in IS.
    raised: bool,
    list: [u32; 2],
    received: [u32; 2],
    events: u32,
    enabled_events: u32,
    command: u32,
    status: u8,
    error: u8,
    link_control: u32,
    active: u32,
    issued: u32,
    /// Slots that were issued and have not started.
    waiting: VecDeque<u8>,
    current_slot: u8,
    halted: bool,
    pub(super) drive: DriveState,
}

impl Registers {
    /// Whether all slots exist, and each waiting one was issued and is listed once.
    pub(super) fn is_valid(&self) -> bool {
        let rest = self.waiting.iter().try_fold(self.issued, |issued, slot| {
            let bit = 1_u32.checked_shl((*slot).into())?;
            (issued & bit != 0).then_some(issued & !bit)
        });
        rest.is_some() && self.current_slot < SLOTS
    }
}

#[derive(Debug)]
pub(super) struct Hba {
    pub(super) registers: Registers,
    is_cdrom: bool,
    in_flight: u8,
    /// The command in flight is no NCQ command.
    exclusive: bool,
    /// The commands in flight were abandoned.
    draining: bool,
    /// They were abandoned by a controller reset.
    resetting: bool,
    /// Waits for the other commands in flight.
    failure: Option<(Command, Reply)>,
    /// The slots whose commands wait for space.
    postponed: BTreeMap<u8, Postponed>,
    /// An MSI is due.
    edge: bool,
}

fn address([low, high]: [u32; 2]) -> u64 {
    u64::from(low) | (u64::from(high) << 32)
}

fn bit_if(condition: bool, bit: u32) -> u32 {
    if condition { bit } else { 0 }
}

impl Hba {
    /// A controller at power-on, whose disk has `sectors`.
    pub(super) fn new(is_cdrom: bool, sectors: u64) -> Self {
        let Reply { status, error, .. } = Reply::signature(is_cdrom);
        let registers = Registers {
            interrupts_enabled: false,
            raised: false,
            list: [0; 2],
            received: [0; 2],
            events: 0,
            enabled_events: 0,
            command: 0,
            status,
            error,
            link_control: 0,
            active: 0,
            issued: 0,
            waiting: VecDeque::new(),
            current_slot: 0,
            halted: false,
            drive: DriveState { sectors, sense: Sense::NONE, queued_error: None },
        };
        Self {
            registers,
            is_cdrom,
            in_flight: 0,
            exclusive: false,
            draining: false,
            resetting: false,
            failure: None,
            postponed: BTreeMap::new(),
            edge: false,
        }
    }

    /// The level of the interrupt pin, and whether an MSI is due. That counts as sent.
    pub(super) fn take_interrupt(&mut self) -> (bool, bool) {
        let level = self.registers.interrupts_enabled && self.registers.raised;
        (level, std::mem::take(&mut self.edge) && level)
    }

    /// Makes an MSI due if the interrupt is pending.
    pub(super) fn repeat_interrupt(&mut self) {
        self.edge = true;
    }

    pub(super) fn read(&self, offset: u64) -> u32 {
        let port = &self.registers;
        match offset {
            reg::CAP => CAPABILITIES,
            reg::GHC => {
                GHC_AHCI
                    | bit_if(port.interrupts_enabled, GHC_INTERRUPTS)
                    | bit_if(self.resetting, GHC_RESET)
            }
            reg::IS => port.raised.into(),
            reg::PI => 1,
            reg::VS => VERSION,
            reg::CLB => port.list[0],
            reg::CLBU => port.list[1],
            reg::FB => port.received[0],
            reg::FBU => port.received[1],
            reg::PORT_IS => port.events,
            reg::IE => port.enabled_events,
            reg::CMD => {
                port.command
                    | CMD_POWERED
                    | (u32::from(port.current_slot) << 8)
                    | bit_if(port.command & CMD_RECEIVE != 0, CMD_RECEIVING)
                    | bit_if(port.command & CMD_START != 0 || self.draining, CMD_RUNNING)
            }
            reg::TFD if self.draining => BUSY.into(),
            reg::TFD => u32::from_le_bytes([port.status, port.error, 0, 0]),
            reg::SIG => {
                let Reply { count, lba: [low, middle, high], .. } = Reply::signature(self.is_cdrom);
                u32::from_le_bytes([count, low, middle, high])
            }
            reg::SSTS => match port.link_control & 0xf {
                0 => LINK_UP,
                other => other & LINK_OFFLINE,
            },
            reg::SCTL => port.link_control,
            reg::SACT => port.active,
            reg::CI => port.issued,
            _ => 0,
        }
    }

    /// `sectors`: the present size of the image. `memory` is `None` while the controller is no bus master.
    pub(super) fn write(
        &mut self,
        offset: u64,
        value: u32,
        sectors: u64,
        memory: Option<&GuestMemory>,
    ) {
        let port = &mut self.registers;
        let started = port.command & CMD_START != 0;
        match offset {
            reg::GHC if value & GHC_RESET != 0 => self.reset(sectors),
            reg::GHC => {
                self.edge |= !port.interrupts_enabled;
                port.interrupts_enabled = value & GHC_INTERRUPTS != 0;
            }
            reg::IS if value & 1 != 0 => port.raised = false,
            reg::CLB => port.list[0] = value & !0x3ff,
            reg::CLBU => port.list[1] = value,
            reg::FB => port.received[0] = value & !0xff,
            reg::FBU => port.received[1] = value,
            reg::PORT_IS => port.events &= !value,
            reg::IE => port.enabled_events = value & IE_WRITABLE,
            reg::CMD => {
                port.command = value & CMD_WRITABLE;
                if value & CMD_OVERRIDE != 0 {
                    port.status &= !BUSY;
                }
                if started && value & CMD_START == 0 {
                    self.abandon();
                }
            }
            reg::SCTL => self.control_link(value & 0xfff, memory),
            reg::SACT if started => port.active |= value,
            reg::CI if started => {
                let new = value & !port.issued;
                port.waiting.extend((0..SLOTS).filter(|slot| new & (1_u32 << *slot) != 0));
                port.issued |= new;
            }
            _ => {}
        }
        // IS is set again for as long as the port has an enabled event.
        let port = &mut self.registers;
        if !port.raised && port.events & port.enabled_events != 0 {
            (port.raised, self.edge) = (true, true);
        }
    }

    /// A controller reset keeps the addresses (AHCI 1.3.1 §10.4.3).
    fn reset(&mut self, sectors: u64) {
        self.abandon();
        self.resetting = self.draining;
        let Registers { list, received, .. } = self.registers;
        self.registers =
            Registers { list, received, ..Self::new(self.is_cdrom, sectors).registers };
    }

    fn abandon(&mut self) {
        let port = &mut self.registers;
        port.waiting.clear();
        (port.active, port.issued, port.current_slot, port.halted) = (0, 0, 0, false);
        self.failure = None;
        self.postponed.clear();
        self.draining = self.in_flight > 0;
    }

    /// The link is down while DET is not 0. The drive sends its signature when it comes up (COMRESET).
    fn control_link(&mut self, value: u32, memory: Option<&GuestMemory>) {
        let was_down = std::mem::replace(&mut self.registers.link_control, value) & 0xf != 0;
        if value & 0xf != 0 {
            self.abandon();
            self.registers.status = BUSY;
        } else if was_down {
            let signature = Reply::signature(self.is_cdrom);
            let port = &mut self.registers;
            (port.status, port.error) = (signature.status, signature.error);
            port.drive.queued_error = None;
            if let Some(memory) = memory {
                self.post(memory, REGISTER_FIS, &signature.register_fis());
            }
        }
    }

    /// Whether abandoned commands of a disk are still in flight. A guest can run without its CD-ROM drive.
    pub(super) fn stalls_guest(&self) -> bool {
        self.draining && !self.is_cdrom
    }

    /// Whether a command waits that may be able to start.
    pub(super) fn has_work(&self) -> bool {
        let is_blocked = self.draining || self.exclusive || self.failure.is_some();
        !is_blocked && !self.registers.halted && !self.registers.waiting.is_empty()
    }

    /// Starts the next command, if it may start now. [`Self::finish`] or [`Self::postpone`] must follow.
    pub(super) fn start_next(&mut self, memory: &GuestMemory) -> Option<Command> {
        let slot = *self.registers.waiting.front().filter(|_| self.has_work())?;
        let Some(command) = Command::fetch(memory, address(self.registers.list), slot) else {
            self.halt();
            self.signal(IS_HOST_BUS_FATAL);
            return None;
        };
        let is_queued = command.tag().is_some();
        let room = if is_queued { SLOTS } else { 1 };
        if self.in_flight >= room {
            return None;
        }
        self.registers.waiting.pop_front();
        self.registers.current_slot = slot;
        if is_queued {
            self.registers.issued &= !(1 << slot);
        }
        self.in_flight += 1;
        self.exclusive = !is_queued;
        Some(command)
    }

    /// Ends a command. `drive`: the drive's state after it.
    pub(super) fn finish(
        &mut self,
        memory: &GuestMemory,
        command: Command,
        reply: Reply,
        drive: DriveState,
    ) {
        let was_exclusive = self.exclusive;
        if !self.leave_flight() {
            return;
        }
        if was_exclusive {
            self.registers.drive = drive;
        }
        if !reply.has_failed() {
            self.report(memory, &command, &reply);
        } else if self.failure.is_none() {
            // Of several failed NCQ commands, the others stay active, and the driver issues them again.
            self.failure = Some((command, reply));
        }
        self.postponed.remove(&command.slot);
        self.report_failure(memory);
    }

    /// Puts a command that found no space back, as the next to start.
    pub(super) fn postpone(
        &mut self,
        memory: &GuestMemory,
        command: &Command,
        postponed: Option<Postponed>,
    ) {
        if !self.leave_flight() {
            return;
        }
        let (port, slot) = (&mut self.registers, command.slot);
        port.waiting.retain(|other| *other != slot);
        port.waiting.push_front(slot);
        port.issued |= 1 << slot;
        self.postponed.extend(postponed.filter(|_| !port.halted).map(|it| (slot, it)));
        self.report_failure(memory);
    }

    /// `false`: the command was abandoned.
    fn leave_flight(&mut self) -> bool {
        self.in_flight -= 1;
        self.exclusive = false;
        let was_draining = self.draining;
        self.draining &= self.in_flight > 0;
        self.resetting &= self.draining;
        !was_draining
    }

    /// Only the driver can restart the port, so the guest must not stay paused for its commands.
    fn halt(&mut self) {
        self.registers.halted = true;
        self.postponed.clear();
    }

    fn report_failure(&mut self, memory: &GuestMemory) {
        if self.in_flight == 0
            && let Some((command, reply)) = self.failure.take()
        {
            self.halt();
            self.registers.current_slot = command.slot;
            self.report(memory, &command, &reply);
        }
    }

    fn report(&mut self, memory: &GuestMemory, command: &Command, reply: &Reply) {
        let failed = reply.has_failed();
        let mut events = bit_if(failed, IS_TASK_FILE_ERROR);
        (self.registers.status, self.registers.error) = (reply.status, reply.error);
        if let Some(tag) = command.tag() {
            let done = bit_if(!failed, 1 << tag);
            self.post(memory, DEVICE_BITS_FIS, &reply.device_bits_fis(done));
            self.registers.active &= !done;
            self.registers.drive.queued_error = failed.then_some((tag, reply.error));
            events |= IS_DEVICE_BITS;
        } else {
            command.set_transferred(memory, reply.bytes);
            if reply.frames == Frames::PioSetup {
                self.post(memory, PIO_SETUP_FIS, &reply.pio_setup_fis());
                events |= IS_PIO_SETUP;
            }
            if reply.frames != Frames::None {
                self.post(memory, REGISTER_FIS, &reply.register_fis());
                events |= IS_REGISTER;
            }
            self.registers.issued &= !bit_if(!failed, 1 << command.slot);
        }
        self.signal(events);
    }

    fn post(&self, memory: &GuestMemory, offset: u64, fis: &[u8]) {
        if self.registers.command & CMD_RECEIVE != 0 {
            // A frame that is addressed to no memory is lost.
            let _ =
                memory.write_slice(fis, GuestAddress(address(self.registers.received) | offset));
        }
    }

    fn signal(&mut self, events: u32) {
        self.registers.events |= events;
        if events & self.registers.enabled_events != 0 {
            (self.registers.raised, self.edge) = (true, true);
        }
    }
}
